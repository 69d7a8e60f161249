//! Compatibility levels, and the bookkeeping that the comparisons of all schema types share.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::str::FromStr;

use crate::error::{Error, Result, quote, shorten};
use crate::limits::{MAX_INCOMPATIBILITIES, WorkBudget};
use crate::{Parsed, Schema};

/// Which versions of a subject must be able to read each other's data. Parses from (in any case)
/// and displays as the names of the REST API, such as `BACKWARD_TRANSITIVE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CompatibilityLevel {
    /// Any change is allowed.
    None,
    /// The new schema can read data of the latest version.
    #[default]
    Backward,
    /// The new schema can read data of all versions.
    BackwardTransitive,
    /// The latest version can read data of the new schema.
    Forward,
    /// All versions can read data of the new schema.
    ForwardTransitive,
    /// Both `Backward` and `Forward`.
    Full,
    /// Both `BackwardTransitive` and `ForwardTransitive`.
    FullTransitive,
}

impl CompatibilityLevel {
    /// All seven levels.
    pub const ALL: [Self; 7] = [
        Self::None,
        Self::Backward,
        Self::BackwardTransitive,
        Self::Forward,
        Self::ForwardTransitive,
        Self::Full,
        Self::FullTransitive,
    ];

    /// The name in the REST API and in `_schemas`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "NONE",
            Self::Backward => "BACKWARD",
            Self::BackwardTransitive => "BACKWARD_TRANSITIVE",
            Self::Forward => "FORWARD",
            Self::ForwardTransitive => "FORWARD_TRANSITIVE",
            Self::Full => "FULL",
            Self::FullTransitive => "FULL_TRANSITIVE",
        }
    }

    /// Whether the level involves all previous versions instead of only the latest.
    pub fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }

    fn directions(self) -> &'static [Direction] {
        match self {
            Self::None => &[],
            Self::Backward | Self::BackwardTransitive => &[Direction::Backward],
            Self::Forward | Self::ForwardTransitive => &[Direction::Forward],
            Self::Full | Self::FullTransitive => &[Direction::Backward, Direction::Forward],
        }
    }
}

impl Display for CompatibilityLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for CompatibilityLevel {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        let level = Self::ALL.into_iter().find(|it| it.as_str().eq_ignore_ascii_case(name));
        level.ok_or_else(|| Error::UnknownLevel(quote(name)))
    }
}

/// Which of two schemas reads the data of the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// The new schema reads data written with the old one.
    Backward,
    /// The old schema reads data written with the new one.
    Forward,
}

/// One change that violates a compatibility level. Displays as a single line for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incompatibility {
    /// Index of the old schema in the `previous` argument of [`check_compatibility`].
    pub previous: usize,
    /// The direction that the change breaks.
    pub direction: Direction,
    /// Location of the change, such as `/Order/lines/price`; `/` for the whole schema.
    pub path: String,
    /// What changed.
    pub change: String,
    /// How to make the change compatible.
    pub remedy: String,
}

impl Display for Incompatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, change, remedy, .. } = self;
        let consequence = match self.direction {
            Direction::Backward => "the new schema cannot read old data",
            Direction::Forward => "the old schema cannot read new data",
        };
        write!(f, "{path}: {change}, so {consequence}; {remedy}")
    }
}

/// Checks `new` against the `previous` versions of a subject, given oldest first. A level that is
/// not transitive uses only the last of them.
///
/// Returns an empty list if `new` is compatible, and otherwise the incompatibilities with the most
/// recent version that has any.
///
/// # Errors
/// Comparing a pair of schemas exceeds the limit on work or depth.
pub fn check_compatibility(
    level: CompatibilityLevel,
    new: &Schema,
    previous: &[&Schema],
) -> Result<Vec<Incompatibility>> {
    let count = if level.is_transitive() { previous.len() } else { 1 };
    let mut found = Vec::new();
    for (index, old) in previous.iter().enumerate().rev().take(count) {
        for &direction in level.directions() {
            let budget = WorkBudget::new();
            let mut report = Report {
                budget: &budget,
                previous: index,
                direction,
                path: Vec::new(),
                found: &mut found,
                failures: 0,
                in_trial: false,
                results: BTreeMap::new(),
            };
            let (reader, writer) = report.new_and_old(new, *old);
            match (&reader.parsed, &writer.parsed) {
                (Parsed::Avro(r), Parsed::Avro(w)) => r.check_reads(w, &mut report)?,
                (Parsed::Protobuf(r), Parsed::Protobuf(w)) => r.check_reads(w, &mut report)?,
                (Parsed::Json(r), Parsed::Json(w)) => r.check_reads(w, &mut report)?,
                _ => report.changed(
                    "the schema type",
                    (reader.schema_type(), writer.schema_type()),
                    "keep the type or use another subject",
                ),
            }
        }
        if !found.is_empty() {
            break;
        }
    }
    Ok(found)
}

/// The state of one comparison of a reader schema with a writer schema.
pub(crate) struct Report<'a> {
    pub(crate) budget: &'a WorkBudget,
    previous: usize,
    direction: Direction,
    path: Vec<String>,
    found: &'a mut Vec<Incompatibility>,
    /// Also counts the incompatibilities that are not added to `found`.
    failures: usize,
    in_trial: bool,
    /// Whether a reader node and a writer node are compatible, by their ids and `in_trial`.
    results: BTreeMap<(usize, usize, bool), bool>,
}

impl Report<'_> {
    /// Reorders a (reader, writer) pair as (new, old), or the reverse.
    fn new_and_old<T>(&self, reader: T, writer: T) -> (T, T) {
        match self.direction {
            Direction::Backward => (reader, writer),
            Direction::Forward => (writer, reader),
        }
    }

    /// Selects the wording for the direction: the reader is the new schema only in `backward`.
    pub(crate) fn wording<T>(&self, backward: T, forward: T) -> T {
        self.new_and_old(backward, forward).0
    }

    pub(crate) fn add(&mut self, change: impl Display, remedy: impl Display) {
        self.failures += 1;
        if !self.in_trial && self.found.len() < MAX_INCOMPATIBILITIES {
            self.found.push(Incompatibility {
                previous: self.previous,
                direction: self.direction,
                path: format!("/{}", self.path.join("/")),
                change: shorten(&change.to_string(), 500),
                remedy: shorten(&remedy.to_string(), 500),
            });
        }
    }

    /// Reports that `what` has different values in the (reader, writer) pair.
    pub(crate) fn changed<T: Display>(&mut self, what: &str, pair: (T, T), remedy: impl Display) {
        let (new, old) = self.new_and_old(pair.0, pair.1);
        self.add(format_args!("{what} changed from {old} to {new}"), remedy);
    }

    /// Runs `compare` with `segment` appended to the path.
    pub(crate) fn at(
        &mut self,
        segment: &str,
        compare: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        self.budget.spend_on(segment)?;
        self.path.push(shorten(segment, 80).escape_debug().to_string());
        let result = compare(self);
        self.path.pop();
        result
    }

    /// Whether `compare` reports an incompatibility.
    pub(crate) fn fails(&mut self, compare: impl FnOnce(&mut Self) -> Result<()>) -> Result<bool> {
        let failures = self.failures;
        compare(self)?;
        Ok(self.failures > failures)
    }

    /// Whether `compare` finds no incompatibility. Nothing is reported.
    pub(crate) fn trial(&mut self, compare: impl FnOnce(&mut Self) -> Result<()>) -> Result<bool> {
        let (failures, in_trial) = (self.failures, self.in_trial);
        self.in_trial = true;
        let compatible = !self.fails(compare)?;
        (self.failures, self.in_trial) = (failures, in_trial);
        Ok(compatible)
    }

    /// Runs `compare` once for a pair of node ids. A pair that is reached again while it is being
    /// compared belongs to a recursive type and counts as compatible.
    pub(crate) fn once(
        &mut self,
        (reader, writer): (usize, usize),
        compare: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let budget = self.budget;
        let _level = budget.descend()?;
        let key = (reader, writer, self.in_trial);
        if let Some(&compatible) = self.results.get(&key) {
            self.failures += usize::from(!compatible);
            return Ok(());
        }
        // The surcharge bounds the memory of `results`.
        budget.spend(4)?;
        self.results.insert(key, true);
        let compatible = !self.fails(compare)?;
        self.results.insert(key, compatible);
        Ok(())
    }
}
