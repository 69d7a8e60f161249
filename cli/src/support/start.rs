//! A position in a partition as given on the command line: `earliest`, `latest`, `N` or `-N`.

use std::str::FromStr;

/// A start position given on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    Earliest,
    Latest,
    Offset(i64),
    /// This many records before the end offset.
    Last(i64),
}

impl FromStr for Start {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "earliest" | "beginning" | "start" => Ok(Self::Earliest),
            "latest" | "end" => Ok(Self::Latest),
            number => match number.parse::<i64>() {
                Ok(offset) if offset >= 0 && !number.starts_with('-') => Ok(Self::Offset(offset)),
                Ok(last) => Ok(Self::Last(last.saturating_neg())),
                Err(_) => Err("use earliest, latest, an offset, or -N".to_owned()),
            },
        }
    }
}

#[cfg(test)]
mod tests;
