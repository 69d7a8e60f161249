//! The anomalies a checker has found: a count and a few examples per class.

use std::collections::BTreeMap;
use std::fmt;

/// How many examples of each class are kept.
const EXAMPLES: usize = 5;

/// Anomalies by class.
#[derive(Debug, Clone)]
pub(super) struct Findings<Class> {
    classes: BTreeMap<Class, (usize, Vec<String>)>,
}

impl<Class> Default for Findings<Class> {
    fn default() -> Self {
        Self { classes: BTreeMap::new() }
    }
}

impl<Class: Ord + Copy> Findings<Class> {
    pub(super) fn add(&mut self, class: Class, example: impl FnOnce() -> String) {
        let (count, examples) = self.classes.entry(class).or_default();
        *count += 1;
        if examples.len() < EXAMPLES {
            examples.push(example());
        }
    }

    /// How often a class occurred.
    pub(super) fn count(&self, class: Class) -> usize {
        self.classes.get(&class).map_or(0, |(count, _)| *count)
    }

    /// The classes that occurred.
    pub(super) fn classes(&self) -> Vec<Class> {
        self.classes.keys().copied().collect()
    }
}

impl<Class: fmt::Debug> fmt::Display for Findings<Class> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (class, (count, examples)) in &self.classes {
            writeln!(out, "{class:?}: {count}")?;
            for example in examples {
                writeln!(out, "    {example}")?;
            }
        }
        Ok(())
    }
}
