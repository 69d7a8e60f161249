//! Decimal numbers as Avro and Confluent's Protobuf type store them: a big-endian two's complement
//! integer, and a scale that is the number of digits after the point.

use num_bigint::BigInt;

use crate::json::Json;

/// The most digits, and the largest scale. A conversion takes quadratic time.
const MAX_DIGITS: usize = 1000;

pub(crate) struct Decimal {
    is_negative: bool,
    /// Without leading zeros, so empty for zero.
    digits: String,
    pub(crate) scale: i32,
}

impl Decimal {
    fn new(integer: &str, scale: i32) -> Option<Self> {
        let digits = integer.strip_prefix('-').unwrap_or(integer);
        let is_valid = (1..=MAX_DIGITS).contains(&digits.len())
            && digits.bytes().all(|it| it.is_ascii_digit())
            && scale.unsigned_abs() as usize <= MAX_DIGITS;
        is_valid.then(|| Self {
            is_negative: integer.starts_with('-'),
            digits: digits.trim_start_matches('0').to_owned(),
            scale,
        })
    }

    pub(crate) fn from_bytes(bytes: &[u8], scale: i32) -> Option<Self> {
        let bytes = Some(bytes).filter(|it| (1..=MAX_DIGITS / 2).contains(&it.len()))?;
        Self::new(&BigInt::from_signed_bytes_be(bytes).to_string(), scale)
    }

    /// Accepts a number, or a string that has one.
    pub(crate) fn from_json(value: &Json) -> Option<Self> {
        let (Json::Number(text) | Json::String(text)) = value else { return None };
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let scale = i32::try_from(fraction.len()).ok()?.checked_sub(exponent.parse().ok()?)?;
        Self::new(&format!("{whole}{fraction}"), scale).filter(|_| !whole.is_empty())
    }

    /// The same number with another scale; `None` if that would round it.
    pub(crate) fn with_scale(mut self, scale: i32) -> Option<Self> {
        let zeros =
            "0".repeat(Some(scale.abs_diff(self.scale) as usize).filter(|it| *it <= MAX_DIGITS)?);
        if !self.digits.is_empty() {
            self.digits = if scale > self.scale {
                self.digits + &zeros
            } else {
                self.digits.strip_suffix(&zeros)?.to_owned()
            };
        }
        Some(Self { scale, ..self })
    }

    pub(crate) fn precision(&self) -> usize {
        self.digits.len().max(1)
    }

    /// The integer in `size` bytes, or in as few as possible; `None` if it does not fit.
    pub(crate) fn to_bytes(&self, size: Option<usize>) -> Option<Vec<u8>> {
        let integer: BigInt = format!("{}0{}", self.sign(), self.digits).parse().ok()?;
        let bytes = integer.to_signed_bytes_be();
        let padding =
            size.unwrap_or(bytes.len()).checked_sub(bytes.len()).filter(|it| *it <= MAX_DIGITS)?;
        Some([vec![if integer < BigInt::ZERO { 0xff } else { 0 }; padding], bytes].concat())
    }

    pub(crate) fn to_json(&self) -> Json {
        let (sign, scale) = (self.sign(), self.scale.unsigned_abs() as usize);
        Json::Number(match self.scale {
            0 => format!("{sign}{:0>1}", self.digits),
            ..0 => format!("{sign}{:0>1}e{scale}", self.digits),
            _ => {
                let digits = format!("{:0>1$}", self.digits, scale + 1);
                let (whole, fraction) = digits.split_at(digits.len() - scale);
                format!("{sign}{whole}.{fraction}")
            }
        })
    }

    fn sign(&self) -> &'static str {
        if self.is_negative { "-" } else { "" }
    }
}
