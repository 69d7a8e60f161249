//! Prints a Protobuf file in the layout that Confluent's registry stores.
//!
//! Each function returns whole lines. A parent indents the lines of its children, including the
//! empty ones.

use std::collections::BTreeMap;

use super::ast::{
    Constant, Declarations, Enum, Extend, Field, Label, MAX_FIELD_NUMBER, Message, Method, Oneof,
    ProtoOption, Range, parse_integer, qualify, scalar_code,
};
use super::symbols::{Definition, Symbols};
use crate::error::Result;
use crate::limits::{MAX_SCHEMA_BYTES, at_most};

/// The characters that a string literal escapes, each with the character after the backslash.
pub(super) const ESCAPES: [(char, char); 10] = [
    ('\u{7}', 'a'),
    ('\u{8}', 'b'),
    ('\u{c}', 'f'),
    ('\n', 'n'),
    ('\r', 'r'),
    ('\t', 't'),
    ('\u{b}', 'v'),
    ('\\', '\\'),
    ('\'', '\''),
    ('"', '"'),
];

pub(super) fn print(symbols: &Symbols<'_>, normalize: bool) -> Result<String> {
    let (printer, file) = (Printer { symbols, normalize }, symbols.main);
    let scope = &file.package;
    let mut text = String::new();
    // A descriptor from `protoc` has no syntax for proto2, and must normalize like its source.
    if file.syntax == "proto3" || file.syntax == "proto2" && !normalize {
        text += &format!("syntax = \"{}\";\n", file.syntax);
    }
    if !scope.is_empty() {
        text += &format!("package {scope};\n");
    }
    let mut imports: Vec<_> = file.imports.iter().collect();
    imports.sort_by_key(|import| import.modifier);
    if normalize {
        imports.sort();
        imports.dedup();
    }
    let imports = concat(imports, |import| {
        Ok(format!(
            "{} {};\n",
            format!("import {}", import.modifier).trim_end(),
            literal(&import.path)
        ))
    })?;
    let services = concat(&file.services, |service| {
        let options = printer.option_statements(scope, &service.options)?;
        let methods = concat(&service.methods, |method| printer.method(scope, method))?;
        block(&format!("service {}", service.name), &[options, methods])
    })?;
    let sections = [
        imports,
        printer.option_statements(scope, &file.options)?,
        printer.types(scope, &file.declarations)?,
        printer.extends(scope, &file.declarations.extends)?,
        services,
    ];
    for section in sections.iter().filter(|section| !section.is_empty()) {
        text += "\n";
        text += section;
    }
    Ok(text)
}

fn concat<T>(
    items: impl IntoIterator<Item = T>,
    print: impl Fn(T) -> Result<String>,
) -> Result<String> {
    let mut text = String::new();
    for item in items {
        text += &print(item)?;
        at_most(text.len(), MAX_SCHEMA_BYTES, "bytes in a printed schema")?;
    }
    Ok(text)
}

fn indent(text: &str) -> Result<String> {
    concat(text.split_terminator('\n'), |line| Ok(format!("  {line}\n")))
}

/// `header { ... }`, with a line break before each section that is not empty.
fn block(header: &str, sections: &[String]) -> Result<String> {
    let sections = sections.iter().filter(|section| !section.is_empty());
    Ok(format!("{header} {{{}}}\n", concat(sections, |it| Ok(format!("\n{}", indent(it)?)))?))
}

/// One item per line, separated by commas.
fn bracketed(open: char, items: &[String], close: char) -> Result<String> {
    Ok(format!("{open}\n{}{close}", indent(&items.join(",\n"))?))
}

/// Like `bracketed`, but a single item stays on the same line.
fn compact_list(items: &[String]) -> Result<String> {
    if let [item] = items { Ok(format!("[{item}]")) } else { bracketed('[', items, ']') }
}

fn literal(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match ESCAPES.iter().find(|(plain, _)| *plain == c) {
            Some(&(_, escape)) => quoted.extend(['\\', escape]),
            None => quoted.push(c),
        }
    }
    quoted + "\""
}

struct Printer<'a> {
    symbols: &'a Symbols<'a>,
    normalize: bool,
}

impl Printer<'_> {
    /// `items` in their written order, or ordered by `key` when normalizing.
    fn ordered<'t, T, K: Ord>(&self, items: &'t [T], key: impl Fn(&'t T) -> K) -> Vec<&'t T> {
        let mut items: Vec<_> = items.iter().collect();
        if self.normalize {
            items.sort_by_cached_key(|item| key(item));
        }
        items
    }

    fn type_name(&self, scope: &str, name: &str) -> Result<String> {
        if !self.normalize || scalar_code(name).is_some() {
            return Ok(name.to_owned());
        }
        Ok(format!(".{}", self.symbols.resolve(scope, name)?.0))
    }

    /// Messages are never reordered, because records identify them by index.
    fn types(&self, scope: &str, declared: &Declarations) -> Result<String> {
        let messages = declared.messages.iter().filter(|it| !self.normalize || !it.is_map_entry());
        let messages =
            concat(messages, |it| self.message(scope, &format!("message {}", it.name), it))?;
        Ok(messages + &concat(&declared.enums, |it| self.enumeration(scope, it))?)
    }

    fn message(&self, scope: &str, header: &str, message: &Message) -> Result<String> {
        let scope = &qualify(scope, &message.name);
        let oneofs = self.ordered(&message.oneofs, |it| it.fields.iter().map(|f| f.number).min());
        let oneofs = oneofs.into_iter().filter(|it| !self.normalize || !it.fields.is_empty());
        let sections = [
            self.reserved(&message.reserved, MAX_FIELD_NUMBER)?,
            self.option_statements(scope, &message.options)?,
            self.fields(scope, &message.fields, false)?,
            concat(oneofs, |oneof| self.oneof(scope, oneof))?,
            self.fields(scope, &message.fields, true)?,
            self.extension_ranges(scope, message)?,
            self.extends(scope, &message.declarations.extends)?,
            self.types(scope, &message.declarations)?,
        ];
        block(header, &sections)
    }

    fn oneof(&self, scope: &str, oneof: &Oneof) -> Result<String> {
        let sections = [
            self.option_statements(scope, &oneof.options)?,
            self.fields(scope, &oneof.fields, false)?,
            self.fields(scope, &oneof.fields, true)?,
        ];
        block(&format!("oneof {}", oneof.name), &sections)
    }

    /// Prints either the groups or the other fields.
    fn fields(&self, scope: &str, fields: &[Field], groups: bool) -> Result<String> {
        let fields = self.ordered(fields, |field| field.number);
        concat(fields.into_iter().filter(|it| it.group.is_some() == groups), |it| {
            self.field(scope, it)
        })
    }

    fn field(&self, scope: &str, field: &Field) -> Result<String> {
        let label = field.label.map_or(String::new(), |label| format!("{} ", label.keyword()));
        let suffix = format!(" = {}{}", field.number, self.option_list(scope, &field.options)?);
        if let Some(group) = &field.group {
            return self.message(scope, &format!("{label}group {}{suffix}", group.name), group);
        }
        let type_name = self.type_name(scope, &field.type_name)?;
        let mut declared = match &field.map_key {
            Some(key) => format!("map<{key}, {type_name}>"),
            None => format!("{label}{type_name}"),
        };
        if self.normalize
            && scalar_code(&type_name).is_none()
            && let (entry_name, symbol) = self.symbols.resolve(scope, &type_name)?
            && let Definition::Message(entry) = symbol.definition
            && let Some((key, value)) = entry.charged_map_entry(self.symbols.budget)?
        {
            let value = self.type_name(entry_name, &value.type_name)?;
            declared = format!("map<{}, {value}>", key.type_name);
        }
        Ok(format!("{declared} {}{suffix};\n", field.name))
    }

    fn enumeration(&self, scope: &str, definition: &Enum) -> Result<String> {
        let values = self.ordered(&definition.values, |value| (value.number, &value.name));
        let body = self.reserved(&definition.reserved, i32::MAX)?
            + &self.option_statements(scope, &definition.options)?
            + &concat(values, |value| {
                let options = self.option_list(scope, &value.options)?;
                Ok(format!("{} = {}{options};\n", value.name, value.number))
            })?;
        block(&format!("enum {}", definition.name), &[body])
    }

    fn reserved(&self, statements: &[Vec<Range>], max: i32) -> Result<String> {
        self.ranges("reserved", statements.iter().map(|it| (&it[..], "")).collect(), max)
    }

    fn extension_ranges(&self, scope: &str, message: &Message) -> Result<String> {
        let all = message.extension_ranges.iter();
        let options: Vec<_> =
            all.clone().map(|it| self.option_list(scope, &it.options)).collect::<Result<_>>()?;
        let statements = all.zip(&options).map(|(it, options)| (&it.ranges[..], options.as_str()));
        self.ranges("extensions", statements.collect(), MAX_FIELD_NUMBER)
    }

    /// Each statement has its ranges and its printed options.
    fn ranges(
        &self,
        keyword: &str,
        mut statements: Vec<(&[Range], &str)>,
        max: i32,
    ) -> Result<String> {
        if self.normalize {
            let single = statements.iter().flat_map(|it| it.0.chunks(1).map(|range| (range, it.1)));
            statements = single.collect();
            statements.sort_by_key(|it| it.0);
        }
        let print = |range: &Range| match *range {
            Range::Name(ref name) => literal(name),
            Range::Numbers(first, Some(last)) if last == max => format!("{first} to max"),
            Range::Numbers(first, Some(last)) if !self.normalize || first != last => {
                format!("{first} to {last}")
            }
            Range::Numbers(first, _) => first.to_string(),
        };
        concat(statements, |(ranges, options)| {
            Ok(format!(
                "{keyword} {}{options};\n",
                ranges.iter().map(print).collect::<Vec<_>>().join(", ")
            ))
        })
    }

    /// Normalization joins the blocks that extend the same message.
    fn extends(&self, scope: &str, extends: &[Extend]) -> Result<String> {
        let mut blocks: Vec<Extend> = Vec::new();
        let mut positions = BTreeMap::new();
        for extend in extends.iter().filter(|it| !self.normalize || !it.fields.is_empty()) {
            let extendee = self.type_name(scope, &extend.extendee)?;
            let position = *positions.entry(extendee.clone()).or_insert(blocks.len());
            match blocks.get_mut(position).filter(|_| self.normalize) {
                Some(block) => block.fields.extend_from_slice(&extend.fields),
                None => blocks.push(Extend { extendee, fields: extend.fields.clone() }),
            }
        }
        concat(&blocks, |it| {
            let fields =
                [self.fields(scope, &it.fields, false)?, self.fields(scope, &it.fields, true)?];
            block(&format!("extend {}", it.extendee), &fields)
        })
    }

    fn method(&self, scope: &str, method: &Method) -> Result<String> {
        let [request, response] = method.messages.each_ref().map(|(name, is_stream)| {
            let name = self.type_name(scope, name);
            name.map(|name| if *is_stream { format!("stream {name}") } else { name })
        });
        let mut text = format!("rpc {} ({}) returns ({})", method.name, request?, response?);
        if !method.options.is_empty() {
            text = block(&text, &[self.option_statements(scope, &method.options)?])?;
        }
        Ok(format!("{};\n", text.trim_end()))
    }

    fn option_statements(&self, scope: &str, options: &[ProtoOption]) -> Result<String> {
        concat(self.options(scope, options)?, |option| Ok(format!("option {option};\n")))
    }

    fn option_list(&self, scope: &str, options: &[ProtoOption]) -> Result<String> {
        if options.is_empty() {
            return Ok(String::new());
        }
        let mut options = options.to_vec();
        options.sort_by_key(|it| (it.is_standard("json_name"), it.is_standard("default")));
        Ok(format!(" {}", compact_list(&self.options(scope, &options)?)?))
    }

    fn options(&self, scope: &str, options: &[ProtoOption]) -> Result<Vec<String>> {
        let options = if self.normalize { &self.normalized(scope, options)? } else { options };
        let mut printed = Vec::new();
        for option in options {
            let mut name =
                if option.is_custom { format!("({})", option.name) } else { option.name.clone() };
            option.path.iter().for_each(|part| name.extend([".", part]));
            let value = match &option.value {
                Constant::List(items) => compact_list(&self.constants(scope, items)?)?,
                value => self.constant(scope, value)?,
            };
            self.symbols.budget.spend_on(&value)?;
            printed.push(format!("{name} = {value}"));
        }
        Ok(printed)
    }

    /// Qualifies and sorts the options, and merges those that set parts of the same message.
    fn normalized(&self, scope: &str, options: &[ProtoOption]) -> Result<Vec<ProtoOption>> {
        let mut by_name: BTreeMap<&str, Vec<ProtoOption>> = BTreeMap::new();
        for option in options {
            let extension =
                self.symbols.extension(scope, &option.name)?.filter(|_| option.is_custom);
            let Some((name, field)) = extension else {
                by_name.entry(&option.name).or_default().push(option.clone());
                continue;
            };
            let (value, same_name) = (option.whole_value(), by_name.entry(name).or_default());
            match same_name.last_mut().filter(|_| field.label != Some(Label::Repeated)) {
                Some(earlier) => self.merge(&mut earlier.value, value)?,
                None => {
                    let name = name.to_owned();
                    same_name.push(ProtoOption { name, is_custom: true, path: Vec::new(), value });
                }
            }
        }
        Ok(by_name.into_values().flatten().collect())
    }

    fn merge(&self, into: &mut Constant, value: Constant) -> Result<()> {
        let (Constant::Message(fields), Constant::Message(added)) = (&mut *into, &value) else {
            *into = value;
            return Ok(());
        };
        for (name, value) in added {
            self.symbols.budget.spend(fields.len())?;
            match (fields.iter_mut().find(|(existing, _)| existing == name), value) {
                (Some((_, old @ Constant::Message(_))), Constant::Message(_)) => {
                    self.merge(old, value.clone())?;
                }
                (Some((_, Constant::List(items))), _) => items.extend_from_slice(value.items()),
                (Some((_, old)), _) => *old = Constant::List([old.items(), value.items()].concat()),
                (None, _) => fields.push((name.clone(), value.clone())),
            }
        }
        Ok(())
    }

    fn constants(&self, scope: &str, items: &[Constant]) -> Result<Vec<String>> {
        items.iter().map(|item| self.constant(scope, item)).collect()
    }

    fn constant(&self, scope: &str, value: &Constant) -> Result<String> {
        let text = match value {
            Constant::Text(text) => literal(text),
            Constant::Word(word) if self.normalize => normalize_number(word),
            Constant::Word(word) => word.clone(),
            Constant::List(items) if self.normalize && items.len() == 1 => {
                self.constant(scope, &items[0])?
            }
            Constant::List(items) => bracketed('[', &self.constants(scope, items)?, ']')?,
            Constant::Message(fields) => {
                let mut entries = Vec::new();
                for (name, value) in
                    fields.iter().filter(|it| !self.normalize || !it.1.items().is_empty())
                {
                    let extension = match name.strip_prefix('[').filter(|_| self.normalize) {
                        Some(name) => self.symbols.extension(scope, name.trim_end_matches(']'))?,
                        None => None,
                    };
                    let name =
                        extension.map_or_else(|| name.clone(), |(name, _)| format!("[{name}]"));
                    entries.push((name, self.constant(scope, value)?));
                }
                let entries = self.ordered(&entries, |(name, _)| name);
                let lines: Vec<_> =
                    entries.iter().map(|(name, it)| format!("{name}: {it}")).collect();
                bracketed('{', &lines, '}')?
            }
        };
        self.symbols.budget.spend_on(&text)?;
        Ok(text)
    }
}

/// Writes a number in decimal, without an exponent or trailing zeros. Other words are unchanged.
/// Confluent's registry also rounds to three decimals; that changes the value, so it is not done.
fn normalize_number(word: &str) -> String {
    let float = || word.parse::<f64>().ok().filter(|it| it.is_finite()).map(|it| it.to_string());
    parse_integer::<i128>(word).map(|it| it.to_string()).or_else(float).unwrap_or(word.to_owned())
}
