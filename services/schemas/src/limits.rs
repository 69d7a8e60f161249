//! Bounds on untrusted input. Exceeding one gives [`Error::LimitExceeded`].

use std::cell::{Cell, RefCell};
use std::sync::Weak;

use crate::error::{Error, Result};

/// Bytes in a schema, both as submitted and as printed.
pub const MAX_SCHEMA_BYTES: usize = 1 << 20;
/// Direct and indirect references of one schema.
pub const MAX_REFERENCES: usize = 256;
/// Bytes in all references of one schema together.
pub const MAX_REFERENCE_BYTES: usize = 4 << 20;
/// Bytes in a record, as a payload or as JSON input.
pub const MAX_PAYLOAD_BYTES: usize = 8 << 20;
/// Bytes of JSON that decoding one record may produce.
pub const MAX_DECODED_BYTES: usize = 64 << 20;
/// Estimated bytes in the descriptors of a Protobuf schema; about 60,000 declarations.
pub const MAX_DESCRIPTOR_BYTES: usize = 64 << 20;
/// JSON values in one record, or in a schema and its references together, including nested ones.
pub const MAX_JSON_VALUES: usize = 500_000;
/// Steps in converting one record. For Protobuf, this allows about 80,000 nested messages.
pub const MAX_RECORD_STEPS: usize = 4 * MAX_STEPS;
/// Nesting of JSON arrays and objects, in schemas and in records.
pub const MAX_JSON_DEPTH: usize = 120;
/// Nesting of Protobuf declarations and option values.
pub const MAX_PROTOBUF_DEPTH: usize = 32;
/// Nesting reached while following named types and `$ref`.
pub const MAX_TRAVERSAL_DEPTH: usize = 200;
/// Nesting of subschemas, including `$ref`, when a record is validated against a JSON Schema.
pub const MAX_VALIDATOR_DEPTH: usize = 64;
/// Bytes in a fully qualified Avro or Protobuf name, or in a JSON Schema URL.
pub const MAX_NAME_BYTES: usize = 1024;
/// Steps in parsing, printing or comparing one pair of schemas. A step is roughly one visited
/// element or 16 bytes of text.
pub const MAX_STEPS: usize = 4_000_000;
/// Incompatibilities that one check reports. Further ones are omitted without an error.
pub const MAX_INCOMPATIBILITIES: usize = 100;

/// Below this nesting, a sample record has only what its schema requires.
pub(crate) const SAMPLE_DEPTH: usize = 4;
/// The steps between two checks for cancellation.
const CANCELLATION_STEPS: usize = 4096;

thread_local! {
    static WAITER: RefCell<Option<Weak<()>>> = const { RefCell::new(None) };
}

/// Runs `work`, in which the operations of this crate fail with [`Error::Cancelled`] once `waiter`
/// has been dropped. A schema that was used in cancelled work must be dropped too.
pub fn cancellable<T>(waiter: Weak<()>, work: impl FnOnce() -> T) -> T {
    let outer = WAITER.replace(Some(waiter));
    let result = work();
    WAITER.set(outer);
    result
}

/// Whether this thread runs [`cancellable`] work whose waiter has been dropped.
pub fn is_cancelled() -> bool {
    WAITER.with_borrow(|waiter| waiter.as_ref().is_some_and(|it| it.strong_count() == 0))
}

#[inline]
pub(crate) fn at_most(count: usize, limit: usize, what: &'static str) -> Result<()> {
    if count > limit { Err(Error::LimitExceeded { what, limit }) } else { Ok(()) }
}

/// Counts the work and the recursion depth of one operation.
pub(crate) struct WorkBudget {
    limit: usize,
    steps: Cell<usize>,
    depth: Cell<usize>,
}

/// One level of recursion; dropping it leaves the level.
pub(crate) struct Level<'a>(&'a Cell<usize>);

impl WorkBudget {
    pub(crate) fn new() -> Self {
        Self::with_limit(MAX_STEPS)
    }

    /// Records may be larger than schemas, so their conversion has a higher limit.
    pub(crate) fn for_record() -> Self {
        Self::with_limit(MAX_RECORD_STEPS)
    }

    /// A sample record is for a person to edit.
    pub(crate) fn for_sample() -> Self {
        Self::with_limit(MAX_STEPS / 100)
    }

    pub(crate) fn with_limit(limit: usize) -> Self {
        Self { limit, steps: Cell::new(0), depth: Cell::new(0) }
    }

    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<()> {
        let before = self.steps.replace(self.steps.get().saturating_add(steps));
        if before / CANCELLATION_STEPS != self.steps.get() / CANCELLATION_STEPS && is_cancelled() {
            return Err(Error::Cancelled);
        }
        at_most(self.steps.get(), self.limit, "processing steps")
    }

    pub(crate) fn spent(&self) -> usize {
        self.steps.get()
    }

    /// Charges for copying or comparing `text`.
    pub(crate) fn spend_on(&self, text: &str) -> Result<()> {
        self.spend(1 + text.len() / 16)
    }

    pub(crate) fn descend(&self) -> Result<Level<'_>> {
        self.spend(1)?;
        at_most(self.depth.get() + 1, MAX_TRAVERSAL_DEPTH, "levels of nested types")?;
        self.depth.set(self.depth.get() + 1);
        Ok(Level(&self.depth))
    }
}

impl Drop for Level<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}
