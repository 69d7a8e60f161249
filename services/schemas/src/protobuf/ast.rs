//! The syntax tree of a `.proto` file, without comments. Type names are kept as written.

pub(super) const MAX_FIELD_NUMBER: i32 = (1 << 29) - 1;

/// The names of the field types, indexed by `FieldDescriptorProto.Type`. Others are empty.
pub(super) const SCALARS: [&str; 19] = [
    "", "double", "float", "int64", "uint64", "int32", "fixed64", "fixed32", "bool", "string", "",
    "", "bytes", "uint32", "", "sfixed32", "sfixed64", "sint32", "sint64",
];

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    pub(super) name: String,
    /// `proto2`, `proto3`, or empty if not declared.
    pub(super) syntax: String,
    pub(super) package: String,
    pub(super) imports: Vec<Import>,
    pub(super) options: Vec<ProtoOption>,
    pub(super) declarations: Declarations,
    pub(super) services: Vec<Service>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Import {
    /// Empty, `public` or `weak`.
    pub(super) modifier: &'static str,
    pub(super) path: String,
}

/// What both a file and a message can contain.
#[derive(Clone, Debug, Default)]
pub(super) struct Declarations {
    pub(super) messages: Vec<Message>,
    pub(super) enums: Vec<Enum>,
    pub(super) extends: Vec<Extend>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Message {
    pub(super) name: String,
    pub(super) options: Vec<ProtoOption>,
    /// The fields outside of oneofs.
    pub(super) fields: Vec<Field>,
    pub(super) oneofs: Vec<Oneof>,
    /// One list per statement.
    pub(super) reserved: Vec<Vec<Range>>,
    pub(super) extension_ranges: Vec<ExtensionRanges>,
    pub(super) declarations: Declarations,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Field {
    pub(super) label: Option<Label>,
    /// For a map, the type of its values. For a group, its name.
    pub(super) type_name: String,
    pub(super) map_key: Option<String>,
    pub(super) group: Option<Box<Message>>,
    pub(super) name: String,
    pub(super) number: i32,
    /// Includes `default` and `json_name`.
    pub(super) options: Vec<ProtoOption>,
}

/// The discriminants are those of `FieldDescriptorProto.Label`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Label {
    Optional = 1,
    Required = 2,
    Repeated = 3,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Oneof {
    pub(super) name: String,
    pub(super) options: Vec<ProtoOption>,
    pub(super) fields: Vec<Field>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Enum {
    pub(super) name: String,
    pub(super) options: Vec<ProtoOption>,
    pub(super) values: Vec<EnumValue>,
    pub(super) reserved: Vec<Vec<Range>>,
}

#[derive(Clone, Debug)]
pub(super) struct EnumValue {
    pub(super) name: String,
    pub(super) number: i32,
    pub(super) options: Vec<ProtoOption>,
}

#[derive(Clone, Debug)]
pub(super) struct Extend {
    pub(super) extendee: String,
    pub(super) fields: Vec<Field>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) options: Vec<ProtoOption>,
    pub(super) methods: Vec<Method>,
}

#[derive(Clone, Debug)]
pub(super) struct Method {
    pub(super) name: String,
    /// The request and the response: the message type, and whether it is a stream.
    pub(super) messages: [(String, bool); 2],
    pub(super) options: Vec<ProtoOption>,
}

/// An `extensions` statement.
#[derive(Clone, Debug)]
pub(super) struct ExtensionRanges {
    pub(super) ranges: Vec<Range>,
    pub(super) options: Vec<ProtoOption>,
}

/// An element of a `reserved` or `extensions` statement.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Range {
    /// The first number and, if written with `to`, the last.
    Numbers(i32, Option<i32>),
    Name(String),
}

/// An option such as `(name).path = value`.
#[derive(Clone, Debug)]
pub(super) struct ProtoOption {
    pub(super) name: String,
    /// Whether the name is in parentheses, and so refers to an extension.
    pub(super) is_custom: bool,
    pub(super) path: Vec<String>,
    pub(super) value: Constant,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Constant {
    /// A string literal, unescaped.
    Text(String),
    /// A number, boolean or enum value, as written.
    Word(String),
    List(Vec<Constant>),
    Message(Vec<(String, Constant)>),
}

impl Label {
    pub(super) const ALL: [Self; 3] = [Self::Optional, Self::Required, Self::Repeated];

    pub(super) fn keyword(self) -> &'static str {
        match self {
            Self::Optional => "optional",
            Self::Required => "required",
            Self::Repeated => "repeated",
        }
    }
}

impl Message {
    pub(super) fn all_fields(&self) -> impl Iterator<Item = &Field> {
        self.fields.iter().chain(self.oneofs.iter().flat_map(|oneof| &oneof.fields))
    }

    pub(super) fn is_map_entry(&self) -> bool {
        standard_option(&self.options, "map_entry") == Some("true")
    }

    /// The key and value fields, if this message is the entry type of a map.
    pub(super) fn map_entry(&self) -> Option<(&Field, &Field)> {
        match &self.fields[..] {
            [key, value] if self.is_map_entry() && key.number == 1 => Some((key, value)),
            [value, key] if self.is_map_entry() => Some((key, value)),
            _ => None,
        }
    }

    /// Like [`Self::map_entry`], for a caller that repeats it for every field of this type.
    pub(super) fn charged_map_entry(
        &self,
        budget: &crate::limits::WorkBudget,
    ) -> crate::error::Result<Option<(&Field, &Field)>> {
        budget.spend(self.options.len())?;
        Ok(self.map_entry())
    }
}

impl ProtoOption {
    pub(super) fn is_standard(&self, name: &str) -> bool {
        !self.is_custom && self.name == name
    }

    /// The value with the path folded in: `(a).b = 1` is equivalent to `(a) = {b: 1}`.
    pub(super) fn whole_value(&self) -> Constant {
        self.path.iter().rev().fold(self.value.clone(), |value, part| {
            Constant::Message(vec![(part.replace('(', "[").replace(')', "]"), value)])
        })
    }
}

impl Constant {
    pub(super) fn as_str(&self) -> Option<&str> {
        if let Self::Text(text) | Self::Word(text) = self { Some(text) } else { None }
    }

    /// The items of a list, or the value itself.
    pub(super) fn items(&self) -> &[Constant] {
        if let Self::List(items) = self { items } else { std::slice::from_ref(self) }
    }
}

pub(super) fn standard_option<'a>(options: &'a [ProtoOption], name: &str) -> Option<&'a str> {
    options.iter().find(|option| option.is_standard(name))?.value.as_str()
}

/// The `FieldDescriptorProto.Type` of a scalar type.
pub(super) fn scalar_code(type_name: &str) -> Option<usize> {
    SCALARS.iter().position(|name| !name.is_empty() && *name == type_name)
}

/// Parses a decimal, hexadecimal or octal integer literal.
pub(super) fn parse_integer<T: TryFrom<i128>>(word: &str) -> Option<T> {
    let (sign, digits) = word.strip_prefix('-').map_or((1, word), |digits| (-1, digits));
    let magnitude = match digits.strip_prefix("0x").or(digits.strip_prefix("0X")) {
        Some(hex) => u64::from_str_radix(hex, 16),
        None => u64::from_str_radix(digits, if digits.starts_with('0') { 8 } else { 10 }),
    };
    T::try_from(sign * i128::from(magnitude.ok()?)).ok()
}

pub(super) fn qualify(scope: &str, name: &str) -> String {
    if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") }
}
