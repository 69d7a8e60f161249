//! Deterministic sample values for tests, distinct from the defaults and from each other.

/// Generates sample values in a fixed order.
#[derive(Debug)]
pub struct Sampler {
    drawn: i64,
    /// The value of every boolean.
    pub flag: bool,
    /// Whether lists are empty and nullable fields are null.
    pub empty: bool,
    /// The length of non-empty lists.
    items: usize,
    /// Whether all strings are the same single character.
    terse: bool,
}

impl Sampler {
    /// Creates a sampler.
    pub const fn new(flag: bool, empty: bool) -> Self {
        Self { drawn: 0, flag, empty, items: 2, terse: false }
    }

    /// Creates a sampler with `items` items per list and one-character strings.
    pub const fn terse(items: usize) -> Self {
        Self { drawn: 0, flag: true, empty: false, items, terse: true }
    }

    /// A number from 1 to 120, so that it fits every type; a message rarely has more fields than
    /// that.
    pub fn number(&mut self) -> i64 {
        self.drawn += 1;
        (self.drawn - 1) % 120 + 1
    }

    /// Returns a short, unique string. The string is leaked, which is acceptable in tests.
    pub fn text(&mut self) -> &'static str {
        self.drawn += 1;
        if self.terse {
            return "t";
        }
        Box::leak(format!("text{}", self.drawn).into_boxed_str())
    }

    /// Returns the length for sampled lists.
    pub const fn items(&self) -> usize {
        if self.empty { 0 } else { self.items }
    }
}
