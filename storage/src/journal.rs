//! The journal format: groups of entries in a ring of files (`docs/internals/format.md` 2 and 3).
//! These modules do no I/O; `store` does the reading and writing.

pub(crate) mod chain;
pub(crate) mod entry;
pub(crate) mod group;
pub(crate) mod scan;
pub(crate) mod superblock;
