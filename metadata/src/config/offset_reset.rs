//! Parses `share.auto.offset.reset` values, including Java-style ISO 8601 durations.

/// Parses `by_duration:PnDTnHnMn.nS` into milliseconds. Returns `None` for any other value.
pub fn offset_reset_back_ms(text: &str) -> Option<i64> {
    let text = text.trim().to_ascii_lowercase();
    let rest = text.strip_prefix("by_duration:p")?;
    let (days, time) = match rest.split_once('t') {
        Some((_, "")) => return None,
        Some((days, time)) => (days, time),
        None => (rest, ""),
    };
    if days.is_empty() && time.is_empty() {
        return None;
    }
    let mut total_ms = match days {
        "" => 0,
        days => parse_digits(days.strip_suffix('d')?)?.checked_mul(86_400_000)?,
    };
    let mut left = time;
    for (unit, unit_ms) in [('h', 3_600_000), ('m', 60_000)] {
        if let Some((count, rest)) = left.split_once(unit) {
            total_ms = total_ms.checked_add(parse_digits(count)?.checked_mul(unit_ms)?)?;
            left = rest;
        }
    }
    if !left.is_empty() {
        let seconds = left.strip_suffix('s')?;
        let (seconds, parts) = seconds.split_once('.').unwrap_or((seconds, ""));
        let is_fraction = parts.len() <= 9 && parts.bytes().all(|byte| byte.is_ascii_digit());
        if !is_fraction {
            return None;
        }
        let millis: i64 = format!("{parts:0<3}")[..3].parse().ok()?;
        total_ms = total_ms
            .checked_add(parse_digits(seconds)?.checked_mul(1_000)?)?
            .checked_add(millis)?;
    }
    Some(total_ms)
}

fn parse_digits(digits: &str) -> Option<i64> {
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| is_number)
}

/// Whether `text` is a valid `share.auto.offset.reset` value.
pub(crate) fn is_offset_reset(text: &str) -> bool {
    let text = text.trim();
    ["latest", "earliest"].iter().any(|word| text.eq_ignore_ascii_case(word))
        || offset_reset_back_ms(text).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_as_in_java() {
        for (text, expected) in [
            ("by_duration:PT1S", Some(1_000)),
            ("by_duration:PT0.25s", Some(250)),
            ("BY_DURATION:P1DT2H3M4.5S", Some(93_784_500)),
            ("by_duration:P2D", Some(172_800_000)),
            ("by_duration:PT5M", Some(300_000)),
            ("by_duration:PT", None),
            ("by_duration:P", None),
            ("by_duration:P1", None),
            ("by_duration:PT-1S", None),
            ("by_duration:PT1M1H", None),
            ("by_duration:P99999999999999999D", None),
            ("by_duration:PT1.éS", None),
            ("earliest", None),
        ] {
            assert_eq!(offset_reset_back_ms(text), expected, "{text}");
        }
        for good in ["latest", "Earliest", "by_duration:PT1H"] {
            assert!(is_offset_reset(good), "{good}");
        }
        assert!(!is_offset_reset("none"));
    }
}
