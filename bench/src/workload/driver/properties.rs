//! The Java properties inside a driver file, with a record of which settings were used.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::workload::{MILLISECOND, Micros};

pub(super) type Properties = BTreeMap<String, String>;

/// The largest value of an `int` setting of the Java clients.
pub(super) const INT_MAX: u64 = i32::MAX as u64;

/// Parses `key=value` lines, with comments, line continuations and escaped characters.
pub(super) fn parse(text: &str) -> Properties {
    let mut properties = Properties::new();
    let mut lines = text.lines().map(str::trim);
    while let Some(first) = lines.next() {
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }
        let (mut line, mut characters) = (String::new(), first.chars());
        while let Some(character) = characters.next() {
            if character != '\\' {
                line.push(character);
            } else if let Some(escaped) = characters.next() {
                line.push(escaped);
            } else {
                characters = lines.next().unwrap_or_default().chars();
            }
        }
        let (key, value) = line.split_at(line.find(['=', ':', ' ', '\t']).unwrap_or(line.len()));
        let value = value.trim_start();
        let value = value.strip_prefix(['=', ':']).unwrap_or(value).trim();
        properties.insert(key.to_owned(), value.to_owned());
    }
    properties
}

/// The settings of one kind of client: its own section of the file on top of `commonConfig`.
pub(super) struct Section {
    given: Properties,
    /// Every setting that was read, with its given or default value.
    pub(super) effective: Properties,
}

impl Section {
    pub(super) fn new(common: &Properties, own: &Properties) -> Self {
        let given = common.clone().into_iter().chain(own.clone()).collect();
        Self { given, effective: Properties::new() }
    }

    pub(super) fn optional(&mut self, key: &str) -> Option<String> {
        let value = self.given.get(key)?;
        self.effective.insert(key.to_owned(), value.clone());
        Some(value.clone())
    }

    /// Like [`Self::optional`], but keeps the value out of the effective settings.
    pub(super) fn secret(&mut self, key: &str) -> Option<String> {
        let value = self.given.get(key)?;
        self.effective.insert(key.to_owned(), "(hidden)".to_owned());
        Some(value.clone())
    }

    pub(super) fn text(&mut self, key: &str, default: &str) -> String {
        let value = self.given.get(key).map_or(default, String::as_str);
        self.effective.insert(key.to_owned(), value.to_owned());
        value.to_owned()
    }

    /// Reads a setting that has one of the given values. The first is the default.
    pub(super) fn choice<T: Copy>(
        &mut self,
        key: &str,
        choices: &[(&str, T)],
    ) -> Result<T, String> {
        let value = self.text(key, choices[0].0);
        let chosen = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(&value));
        chosen.map(|(_, choice)| *choice).ok_or_else(|| {
            let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
            format!("{key}={value} is not supported; use {}", names.join(" or "))
        })
    }

    pub(super) fn flag(&mut self, key: &str, default: bool) -> Result<bool, String> {
        let mut choices = [("false", false), ("true", true)];
        choices.rotate_left(usize::from(default));
        self.choice(key, &choices)
    }

    /// Accepts a setting only with the value that describes what the clients do anyway.
    pub(super) fn fixed(&mut self, key: &str, value: &str) -> Result<(), String> {
        if self.given.contains_key(key) { self.choice(key, &[(value, ())]) } else { Ok(()) }
    }

    pub(super) fn number(
        &mut self,
        key: &str,
        default: u64,
        range: RangeInclusive<u64>,
    ) -> Result<u64, String> {
        let value = self.text(key, &default.to_string());
        value.parse().ok().filter(|number| range.contains(number)).ok_or_else(|| {
            format!("{key}={value} is not a number from {} to {}", range.start(), range.end())
        })
    }

    /// Reads a setting in milliseconds that is at least `min_ms`.
    pub(super) fn span(
        &mut self,
        key: &str,
        default_ms: u64,
        min_ms: u64,
    ) -> Result<Micros, String> {
        Ok(self.number(key, default_ms.min(INT_MAX), min_ms..=INT_MAX)? * MILLISECOND)
    }
}
