//! Certificate subjects formatted as in Kafka, and the rules that map them to principal names.
//!
//! Kafka uses Java's RFC 2253 format, and matching it lets existing Kafka ACLs work unchanged. The
//! RDNs appear in reverse order. `CN`, `C`, `L`, `ST`, `O`, `OU`, `STREET`, `DC` and `UID` use
//! their keywords; any other attribute is shown as its OID and a hexadecimal value.

use rustls::pki_types::CertificateDer;

pub use kerberos::KerberosRules;
pub use rules::{MappingRules, Rule, RuleError};

use crate::der::{OBJECT_IDENTIFIER, SEQUENCE, SET, element, take};

mod kerberos;
mod rules;

/// The attribute types that have keywords, by encoded object identifier.
const KEYWORDS: &[(&[u8], &str)] = &[
    (&[0x55, 4, 3], "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25], "DC"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1], "UID"),
];

const UTF8: u8 = 0x0c;
const PRINTABLE: u8 = 0x13;
const TELETEX: u8 = 0x14;
const IA5: u8 = 0x16;
const UNIVERSAL: u8 = 0x1c;
const BMP: u8 = 0x1e;

/// Returns a certificate's subject, such as `CN=alice,OU=billing`, or `None` if it cannot be
/// parsed.
pub fn subject(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    distinguished_name(certificate.subject())
}

/// Formats the DER contents of an X.501 `Name` as in RFC 2253. Returns `None` if it is malformed.
pub fn distinguished_name(mut name: &[u8]) -> Option<String> {
    let mut parts = Vec::new();
    while !name.is_empty() {
        let mut set = take(&mut name, SET)?;
        let mut values = Vec::new();
        while !set.is_empty() {
            let mut pair = take(&mut set, SEQUENCE)?;
            let kind = take(&mut pair, OBJECT_IDENTIFIER)?;
            values.push(attribute(kind, pair)?);
        }
        parts.push(values.join("+"));
    }
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(kind: &[u8], value: &[u8]) -> Option<String> {
    let (tag, contents, _) = element(value)?;
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == kind).map(|(_, keyword)| *keyword);
    Some(match (keyword, text(tag, contents)) {
        (Some(keyword), Some(text)) => format!("{keyword}={}", escape(&text)),
        (keyword, _) => {
            let name = keyword.map_or_else(|| dotted(kind), |it| Some(it.to_owned()))?;
            let digits: String = value.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{name}=#{digits}")
        }
    })
}

/// Decodes the contents of an ASN.1 string type.
fn text(tag: u8, contents: &[u8]) -> Option<String> {
    match tag {
        UTF8 | PRINTABLE | IA5 => Some(String::from_utf8_lossy(contents).into_owned()),
        TELETEX => Some(contents.iter().copied().map(char::from).collect()),
        BMP => {
            let units = contents.as_chunks().0.iter().copied().map(u16::from_be_bytes);
            Some(char::decode_utf16(units).map(|it| it.unwrap_or('\u{fffd}')).collect())
        }
        UNIVERSAL => {
            let points = contents.as_chunks().0.iter().copied().map(u32::from_be_bytes);
            Some(points.map(|it| char::from_u32(it).unwrap_or('\u{fffd}')).collect())
        }
        _ => None,
    }
}

/// Escapes special characters and leading and trailing whitespace, as Java does.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for ch in text.chars() {
        match ch {
            ',' | '=' | '+' | '<' | '>' | '#' | ';' | '"' | '\\' => escaped.extend(['\\', ch]),
            '\0' => escaped.push_str("\\00"),
            _ => escaped.push(ch),
        }
    }
    let is_blank = |ch: char| matches!(ch, ' ' | '\r');
    let inner = escaped.trim_matches(is_blank);
    if inner.len() == escaped.len() {
        return escaped;
    }
    let before = escaped.len() - escaped.trim_start_matches(is_blank).len();
    let after = if inner.is_empty() { escaped.len() } else { before + inner.len() };
    let ends = |at: usize| at < before || at >= after;
    let mut whole = String::with_capacity(escaped.len() + 4);
    for (at, ch) in escaped.char_indices() {
        if ends(at) {
            whole.push('\\');
        }
        whole.push(ch);
    }
    whole
}

/// Formats an object identifier in dotted-decimal notation.
fn dotted(kind: &[u8]) -> Option<String> {
    let mut numbers = Vec::new();
    let mut number: u64 = 0;
    for byte in kind {
        number = number.checked_mul(128)? + u64::from(byte & 0x7f);
        if byte & 0x80 == 0 {
            if numbers.is_empty() {
                let first = (number / 40).min(2);
                numbers.extend([first, number - first * 40]);
            } else {
                numbers.push(number);
            }
            number = 0;
        }
    }
    let numbers: Vec<String> = numbers.iter().map(u64::to_string).collect();
    Some(numbers.join("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes an RDN with a single attribute.
    fn part(kind: &[u8], tag: u8, text: &[u8]) -> Vec<u8> {
        let wrap = |tag: u8, contents: &[u8]| {
            let mut out = vec![tag, u8::try_from(contents.len()).unwrap()];
            out.extend(contents);
            out
        };
        let pair = [wrap(OBJECT_IDENTIFIER, kind), wrap(tag, text)].concat();
        wrap(SET, &wrap(SEQUENCE, &pair))
    }

    #[test]
    fn names_are_formatted_in_reverse_as_in_java() {
        let name = [
            part(&[0x55, 4, 6], PRINTABLE, b"DE"),
            part(&[0x55, 4, 10], UTF8, b"Big, Co"),
            part(&[0x55, 4, 11], UTF8, b"b"),
            part(&[0x55, 4, 3], UTF8, "\u{e4} a ".as_bytes()),
        ];
        let printed = distinguished_name(&name.concat());
        assert_eq!(printed.as_deref(), Some("CN=\u{e4} a\\ ,OU=b,O=Big\\, Co,C=DE"));

        // RFC 2253 has no keyword for email addresses.
        let email = part(&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1], IA5, b"a@b");
        let printed = distinguished_name(&email);
        assert_eq!(printed.as_deref(), Some("1.2.840.113549.1.9.1=#1603614062"));
    }

    #[test]
    fn malformed_name_is_rejected() {
        for bytes in [&[0x31][..], &[0x31, 5, 0], &[0x30, 0], &[0x31, 2, 0x30, 9], &[0x31, 0x84]] {
            assert_eq!(distinguished_name(bytes), None, "{bytes:?}");
        }
    }
}
