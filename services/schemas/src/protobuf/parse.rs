//! Parses the text of a `.proto` file (`proto2` and `proto3`).

use std::collections::BTreeMap;

use super::ast::{
    Constant, Declarations, Enum, EnumValue, Extend, ExtensionRanges, Field, File, Import, Label,
    MAX_FIELD_NUMBER, Message, Method, Oneof, ProtoOption, Range, Service, parse_integer,
};
use crate::error::{Error, Result, invalid};
use crate::json::{skip_comments, syntax_error};
use crate::limits::{MAX_NAME_BYTES, MAX_PROTOBUF_DEPTH, at_most};

pub(super) fn parse(text: &str) -> Result<File> {
    let rest = skip_comments(text.trim_start_matches('\u{feff}'));
    Parser { text, rest, is_proto3: false }.file()
}

/// Unescapes a quoted string.
pub(super) fn string_literal(text: &str) -> Result<String> {
    Parser { text, rest: text, is_proto3: false }.string()
}

struct Parser<'a> {
    text: &'a str,
    /// Starts at a token.
    rest: &'a str,
    is_proto3: bool,
}

fn deeper(depth: usize) -> Result<usize> {
    at_most(depth + 1, MAX_PROTOBUF_DEPTH, "levels of Protobuf nesting")?;
    Ok(depth + 1)
}

impl<'a> Parser<'a> {
    fn expected(&self, what: &str) -> Error {
        syntax_error(self.text, self.rest, what)
    }

    /// The next token: a dotted name, a number or one other character. Empty at the end.
    fn peek(&self) -> &'a str {
        let is_word = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-' | '+');
        let length = match self.rest.find(|c| !is_word(c)) {
            Some(0) => self.rest.chars().next().map_or(0, char::len_utf8),
            end => end.unwrap_or(self.rest.len()),
        };
        &self.rest[..length]
    }

    fn advance(&mut self) -> &'a str {
        let token = self.peek();
        self.rest = skip_comments(&self.rest[token.len()..]);
        token
    }

    fn eat(&mut self, token: &str) -> bool {
        let found = self.rest.starts_with(token) && self.peek() == token;
        if found {
            self.advance();
        }
        found
    }

    fn expect(&mut self, token: &str) -> Result<()> {
        if self.eat(token) { Ok(()) } else { Err(self.expected(&format!("'{token}'"))) }
    }

    /// A name, which may be dotted. `Symbols::validate` checks its characters.
    fn name(&mut self) -> Result<String> {
        if !self.rest.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_' || c == '.') {
            return Err(self.expected("a name"));
        }
        at_most(self.peek().len(), MAX_NAME_BYTES, "bytes in a name")?;
        Ok(self.advance().to_owned())
    }

    fn integer(&mut self) -> Result<i32> {
        let value = parse_integer(self.peek()).ok_or_else(|| self.expected("a 32-bit integer"))?;
        self.advance();
        Ok(value)
    }

    fn at_string(&self) -> bool {
        self.rest.starts_with(['"', '\''])
    }

    /// One or more adjacent string literals. A byte escape becomes the character with that code.
    fn string(&mut self) -> Result<String> {
        if !self.at_string() {
            return Err(self.expected("a string"));
        }
        let mut text = String::new();
        while self.at_string() {
            let mut chars = self.rest.chars();
            let delimiter = chars.next();
            loop {
                let c = match chars.next() {
                    c if c == delimiter => break,
                    Some('\\') => unescape(&mut chars),
                    c => c,
                };
                text.push(c.ok_or_else(|| self.expected("a valid, terminated string"))?);
            }
            self.rest = skip_comments(chars.as_str());
        }
        Ok(text)
    }

    /// Calls `statement` for each statement between braces.
    fn block(&mut self, mut statement: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        self.expect("{")?;
        while !self.eat("}") {
            if !self.eat(";") {
                statement(self)?;
            }
        }
        Ok(())
    }

    fn file(&mut self) -> Result<File> {
        let mut file = File::default();
        if self.peek() == "edition" {
            return Err(invalid("Protobuf editions are not supported; use proto2 or proto3"));
        }
        if self.eat("syntax") {
            self.expect("=")?;
            file.syntax = self.string()?;
            self.is_proto3 = file.syntax == "proto3";
            self.expect(";")?;
        }
        while !self.rest.is_empty() {
            if file.package.is_empty() && self.eat("package") {
                file.package = self.name()?;
                self.expect(";")?;
            } else if self.eat("import") {
                let modifier = ["public", "weak"].into_iter().find(|it| self.eat(it)).unwrap_or("");
                file.imports.push(Import { modifier, path: self.string()? });
                self.expect(";")?;
            } else if self.eat("service") {
                file.services.push(self.service()?);
            } else if !self.eat(";")
                && !self.option_statement(&mut file.options)?
                && !self.declaration(&mut file.declarations, 0)?
            {
                return Err(self.expected("a message, enum, service, import or option"));
            }
        }
        Ok(file)
    }

    /// Returns whether the next statement was a message, an enum or an `extend` block.
    fn declaration(&mut self, into: &mut Declarations, depth: usize) -> Result<bool> {
        if self.eat("message") {
            let name = self.name()?;
            into.messages.push(self.message(name, deeper(depth)?)?);
        } else if self.eat("enum") {
            into.enums.push(self.enumeration()?);
        } else if self.eat("extend") {
            let mut extend = Extend { extendee: self.name()?, fields: Vec::new() };
            self.block(|it| it.field(false, depth).map(|field| extend.fields.push(field)))?;
            into.extends.push(extend);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn message(&mut self, name: String, depth: usize) -> Result<Message> {
        let mut message = Message { name, ..Message::default() };
        self.block(|it| {
            if it.eat("reserved") {
                message.reserved.push(it.reserved(MAX_FIELD_NUMBER)?);
            } else if it.eat("extensions") {
                let (ranges, options) = (it.ranges(MAX_FIELD_NUMBER)?, it.option_list()?);
                it.expect(";")?;
                message.extension_ranges.push(ExtensionRanges { ranges, options });
            } else if it.eat("oneof") {
                message.oneofs.push(it.oneof(depth)?);
            } else if !it.option_statement(&mut message.options)?
                && !it.declaration(&mut message.declarations, depth)?
            {
                message.fields.push(it.field(false, depth)?);
            }
            Ok(())
        })?;
        Ok(message)
    }

    fn oneof(&mut self, depth: usize) -> Result<Oneof> {
        let mut oneof = Oneof { name: self.name()?, ..Oneof::default() };
        self.block(|it| {
            if !it.option_statement(&mut oneof.options)? {
                oneof.fields.push(it.field(true, depth)?);
            }
            Ok(())
        })?;
        Ok(oneof)
    }

    fn field(&mut self, in_oneof: bool, depth: usize) -> Result<Field> {
        let label = Label::ALL.into_iter().find(|label| !in_oneof && self.eat(label.keyword()));
        let mut field = Field { label, type_name: self.name()?, ..Field::default() };
        if field.type_name == "map" && label.is_none() && !in_oneof && self.eat("<") {
            field.map_key = Some(self.name()?);
            self.expect(",")?;
            field.type_name = self.name()?;
            self.expect(">")?;
        } else if label.is_none() && !in_oneof && !self.is_proto3 {
            return Err(self.expected("optional, required or repeated before the proto2 field"));
        }
        field.name = self.name()?;
        self.expect("=")?;
        field.number = self.integer()?;
        field.options = self.option_list()?;
        if field.type_name == "group" && field.map_key.is_none() && self.peek() == "{" {
            field.group = Some(Box::new(self.message(field.name.clone(), deeper(depth)?)?));
            field.type_name = field.name.clone();
            field.name.make_ascii_lowercase();
        } else {
            self.expect(";")?;
        }
        Ok(field)
    }

    fn enumeration(&mut self) -> Result<Enum> {
        let mut result = Enum { name: self.name()?, ..Enum::default() };
        self.block(|it| {
            if it.eat("reserved") {
                result.reserved.push(it.reserved(i32::MAX)?);
            } else if !it.option_statement(&mut result.options)? {
                let name = it.name()?;
                it.expect("=")?;
                let number = it.integer()?;
                result.values.push(EnumValue { name, number, options: it.option_list()? });
                it.expect(";")?;
            }
            Ok(())
        })?;
        Ok(result)
    }

    fn ranges(&mut self, max: i32) -> Result<Vec<Range>> {
        let mut ranges = Vec::new();
        while ranges.is_empty() || self.eat(",") {
            ranges.push(if self.at_string() {
                Range::Name(self.string()?)
            } else {
                let first = self.integer()?;
                let last =
                    self.eat("to").then(|| if self.eat("max") { Ok(max) } else { self.integer() });
                Range::Numbers(first, last.transpose()?)
            });
        }
        Ok(ranges)
    }

    fn reserved(&mut self, max: i32) -> Result<Vec<Range>> {
        let ranges = self.ranges(max)?;
        self.expect(";")?;
        Ok(ranges)
    }

    fn service(&mut self) -> Result<Service> {
        let mut service = Service { name: self.name()?, ..Service::default() };
        self.block(|it| {
            if !it.option_statement(&mut service.options)? {
                service.methods.push(it.method()?);
            }
            Ok(())
        })?;
        Ok(service)
    }

    fn method(&mut self) -> Result<Method> {
        let argument = |it: &mut Self| -> Result<(String, bool)> {
            it.expect("(")?;
            let is_stream = it.eat("stream");
            let name = it.name()?;
            it.expect(")")?;
            Ok((name, is_stream))
        };
        self.expect("rpc")?;
        let (name, request) = (self.name()?, argument(self)?);
        self.expect("returns")?;
        let mut method = Method { name, messages: [request, argument(self)?], options: Vec::new() };
        if !self.eat(";") {
            self.block(|it| match it.option_statement(&mut method.options)? {
                true => Ok(()),
                false => Err(it.expected("an option")),
            })?;
        }
        Ok(method)
    }

    /// Returns whether the next statement was an option.
    fn option_statement(&mut self, into: &mut Vec<ProtoOption>) -> Result<bool> {
        let is_option = self.eat("option");
        if is_option {
            into.push(self.option()?);
            self.expect(";")?;
        }
        Ok(is_option)
    }

    /// Options in square brackets, if present.
    fn option_list(&mut self) -> Result<Vec<ProtoOption>> {
        let mut options = Vec::new();
        if self.eat("[") {
            while options.is_empty() || self.eat(",") {
                options.push(self.option()?);
            }
            self.expect("]")?;
        }
        Ok(options)
    }

    fn option(&mut self) -> Result<ProtoOption> {
        let is_custom = self.eat("(");
        let name = self.name()?;
        if is_custom {
            self.expect(")")?;
        }
        let mut path = Vec::new();
        while !self.eat("=") {
            if self.eat("(") {
                path.push(format!("({})", self.name()?));
                self.expect(")")?;
            } else if self.rest.starts_with('.') {
                path.extend(self.name()?.split('.').filter(|it| !it.is_empty()).map(str::to_owned));
            } else {
                return Err(self.expected("'='"));
            }
            deeper(path.len())?;
        }
        let value = self.constant(path.len())?;
        Ok(ProtoOption { name, is_custom, path, value })
    }

    fn constant(&mut self, depth: usize) -> Result<Constant> {
        if self.at_string() {
            self.string().map(Constant::Text)
        } else if self.eat("{") {
            self.message_constant("}", deeper(depth)?)
        } else if self.eat("<") {
            self.message_constant(">", deeper(depth)?)
        } else if self.eat("[") {
            let mut items = Vec::new();
            while !self.eat("]") {
                items.push(self.constant(deeper(depth)?)?);
                self.eat(",");
            }
            Ok(Constant::List(items))
        } else if self.rest.starts_with(|c: char| c.is_ascii_alphanumeric() || "_.-+".contains(c)) {
            Ok(Constant::Word(self.advance().to_owned()))
        } else {
            Err(self.expected("a value"))
        }
    }

    /// The fields of a message in text format. The values of a repeated name are joined in a list.
    fn message_constant(&mut self, close: &str, depth: usize) -> Result<Constant> {
        let mut fields: Vec<(String, Constant)> = Vec::new();
        let mut positions = BTreeMap::new();
        while !self.eat(close) {
            let is_extension = self.eat("[");
            let mut name = self.name()?;
            if is_extension {
                self.expect("]")?;
                name = format!("[{name}]");
            }
            self.eat(":");
            let value = self.constant(depth)?;
            let position = *positions.entry(name.clone()).or_insert(fields.len());
            match fields.get_mut(position) {
                Some((_, Constant::List(items))) => items.extend_from_slice(value.items()),
                Some((_, first)) => {
                    *first = Constant::List([first.items(), value.items()].concat());
                }
                None => fields.push((name, value)),
            }
            while self.eat(",") || self.eat(";") {}
        }
        Ok(Constant::Message(fields))
    }
}

/// Reads the escape sequence after a backslash.
fn unescape(chars: &mut std::str::Chars<'_>) -> Option<char> {
    let rest = chars.as_str();
    let (digits, radix, max_length) = match chars.next()? {
        '0'..='7' => (rest, 8, 3),
        'x' | 'X' => (chars.as_str(), 16, 2),
        'u' => (chars.as_str(), 16, 4),
        'U' => (chars.as_str(), 16, 8),
        c => return Some(super::print::ESCAPES.iter().find(|it| it.1 == c).map_or(c, |it| it.0)),
    };
    let length = digits.chars().take(max_length).take_while(|c| c.is_digit(radix)).count();
    *chars = digits[length..].chars();
    char::from_u32(u32::from_str_radix(&digits[..length], radix).ok()?)
}
