//! The journal format: journal groups (the entries of one journal write) in a circularly reused set
//! of files, the ring (`docs/internals/format.md`, sections 2 and 3). These modules do no I/O;
//! `store` does the reading and writing.

pub(crate) mod chain;
pub(crate) mod entry;
pub(crate) mod group;
pub(crate) mod scan;
pub(crate) mod superblock;
