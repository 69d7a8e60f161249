//! The two base64 variants (RFC 4648) of SCRAM, tokens and JSON output. Decoding accepts only the
//! canonical encoding of a value.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

/// Encodes with the standard alphabet and padding (RFC 4648, 4).
pub fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes the standard alphabet with padding. Returns `None` for any other text.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

/// Decodes the URL-safe alphabet without padding, as JWTs use it (RFC 7515, 2). Returns `None` for
/// any other text.
pub fn decode_url(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_encodings_are_accepted() {
        for (bytes, text) in [
            (&b""[..], ""),
            (b"f", "Zg=="),
            (b"fo", "Zm8="),
            (b"foo", "Zm9v"),
            (b"foob", "Zm9vYg=="),
            (&[0xfb, 0xff, 0xfe], "+//+"),
        ] {
            assert_eq!(encode(bytes), text);
            assert_eq!(decode(text).as_deref(), Some(bytes));
            let url = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
            assert_eq!(decode_url(&url).as_deref(), Some(bytes));
        }
        for invalid in
            ["Zg", "Zg=", "Zh==", "Z===", "Zm9", "====", "Zm8=Zm8=", "Zm 9", "\u{e4}\u{e4}"]
        {
            assert_eq!(decode(invalid), None, "{invalid}");
        }
        for invalid in ["Z", "Zh", "Zg==", "+//+", "Zm9vY"] {
            assert_eq!(decode_url(invalid), None, "{invalid}");
        }
    }
}
