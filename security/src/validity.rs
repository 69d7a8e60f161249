//! The validity period of an X.509 certificate (RFC 5280, section 4.1.2.5).

use crate::der::{INTEGER, SEQUENCE, element, take};

/// The tag of the optional `version` field.
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// The period in which a certificate is valid, including both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    not_before: Time,
    not_after: Time,
}

/// Why a certificate is not valid at a given time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValidityError {
    /// The validity period has ended.
    #[error("the certificate expired at {0}; issue a new one")]
    Expired(String),
    /// The validity period has not begun.
    #[error("the certificate is not valid before {0}; check this machine's clock")]
    NotYetValid(String),
}

impl Validity {
    /// Reads the validity period of a DER certificate, or returns `None` if it is malformed.
    pub fn of(mut certificate: &[u8]) -> Option<Self> {
        let mut signed = take(&mut certificate, SEQUENCE)?;
        let mut fields = take(&mut signed, SEQUENCE)?;
        if fields.first() == Some(&VERSION) {
            take(&mut fields, VERSION)?;
        }
        // The serial number, the signature algorithm and the issuer.
        for tag in [INTEGER, SEQUENCE, SEQUENCE] {
            take(&mut fields, tag)?;
        }
        let mut period = take(&mut fields, SEQUENCE)?;
        Some(Self { not_before: Time::take(&mut period)?, not_after: Time::take(&mut period)? })
    }

    /// The end of the period, in milliseconds since the Unix epoch.
    pub fn not_after_ms(&self) -> i64 {
        self.not_after.unix_ms()
    }

    /// Checks that the period contains `now_ms`, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// Fails if the period has ended or has not begun.
    pub fn check(&self, now_ms: i64) -> Result<(), ValidityError> {
        if now_ms > self.not_after.unix_ms() {
            Err(ValidityError::Expired(self.not_after.to_string()))
        } else if now_ms < self.not_before.unix_ms() {
            Err(ValidityError::NotYetValid(self.not_before.to_string()))
        } else {
            Ok(())
        }
    }
}

/// Year, month, day, hour, minute and second in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Time([i64; 6]);

impl Time {
    fn take(from: &mut &[u8]) -> Option<Self> {
        let (tag, text, rest) = element(from)?;
        *from = rest;
        let digits = text.strip_suffix(b"Z").filter(|it| it.iter().all(u8::is_ascii_digit))?;
        let number = |part: &[u8]| part.iter().fold(0, |sum, it| sum * 10 + i64::from(it - b'0'));
        let (year, rest) = match (tag, digits.len()) {
            (UTC_TIME, 12) => {
                let year = number(&digits[..2]);
                (year + if year < 50 { 2000 } else { 1900 }, &digits[2..])
            }
            (GENERALIZED_TIME, 14) => (number(&digits[..4]), &digits[4..]),
            _ => return None,
        };
        let [month, day, hour, minute, second] =
            [0, 2, 4, 6, 8].map(|start| number(&rest[start..start + 2]));
        Some(Self([year, month, day, hour, minute, second]))
    }

    fn unix_ms(self) -> i64 {
        /// Days from 0000-03-01 to 1970-01-01.
        const UNIX_EPOCH_DAYS: i64 = 719_468;
        let [year, month, day, hour, minute, second] = self.0;
        // Start the year in March, so that a leap day is its last day.
        let (year, month) = if month < 3 { (year - 1, month + 9) } else { (year, month - 3) };
        let leap_days = year / 4 - year / 100 + year / 400;
        let days = year * 365 + leap_days + (153 * month + 2) / 5 + day - 1 - UNIX_EPOCH_DAYS;
        (((days * 24 + hour) * 60 + minute) * 60 + second) * 1000
    }
}

impl std::fmt::Display for Time {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [year, month, day, hour, minute, second] = self.0;
        write!(out, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn both_time_formats_are_read_and_checked() {
        let mut params = CertificateParams::new(["a".to_owned()]).unwrap();
        // Years from 2050 on are written as GeneralizedTime.
        let (from, to) = (date_time_ymd(2024, 2, 29), date_time_ymd(2100, 3, 1));
        (params.not_before, params.not_after) = (from, to);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let validity = Validity::of(certificate.der()).unwrap();
        let (from_ms, to_ms) = (from.unix_timestamp() * 1000, to.unix_timestamp() * 1000);
        assert_eq!((validity.check(from_ms), validity.check(to_ms)), (Ok(()), Ok(())));
        let early = ValidityError::NotYetValid("2024-02-29T00:00:00Z".to_owned());
        assert_eq!(validity.check(from_ms - 1), Err(early));
        let late = ValidityError::Expired("2100-03-01T00:00:00Z".to_owned());
        assert_eq!(validity.check(to_ms + 1), Err(late));
        assert_eq!(Validity::of(&certificate.der()[..60]), None);
    }
}
