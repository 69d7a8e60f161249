//! Parses points in time given as `2026-03-01T12:00:00Z`, Unix milliseconds, or an age such as
//! `10m`.

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::Offset;

use crate::support::size::duration;

#[cfg(test)]
mod tests;

/// An absolute or relative point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    /// Milliseconds since the Unix epoch.
    At(i64),
    /// This many milliseconds before now.
    Ago(i64),
}

impl Moment {
    /// Resolves to milliseconds since the Unix epoch, given the current time `now_ms`.
    pub(crate) fn at(self, now_ms: i64) -> i64 {
        match self {
            Self::At(at) => at,
            Self::Ago(ago) => now_ms.saturating_sub(ago),
        }
    }
}

impl std::str::FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(milliseconds) = text.parse() {
            return Ok(Self::At(milliseconds));
        }
        if let Some(at) = rfc_3339(text) {
            return Ok(Self::At(at));
        }
        let span = duration(text).ok().and_then(|span| i64::try_from(span.as_millis()).ok());
        span.map(Self::Ago).ok_or_else(|| {
            "expected 2026-03-01T12:00:00Z, Unix milliseconds, or an age such as 10m, 2h, 3d"
                .to_owned()
        })
    }
}

/// Parses a timestamp with a UTC offset (RFC 3339), or a date, which means midnight UTC. Returns
/// milliseconds since the Unix epoch.
fn rfc_3339(text: &str) -> Option<i64> {
    // The date parser would also accept a local time and ignore it.
    let timestamp = if text.len() == "YYYY-MM-DD".len() {
        Offset::UTC.to_timestamp(text.parse::<Date>().ok()?.into())
    } else {
        text.parse::<Timestamp>()
    };
    // Negative timestamps have special meanings in ListOffsets.
    timestamp.ok().map(Timestamp::as_millisecond).filter(|milliseconds| *milliseconds >= 0)
}
