//! Reads, filters and displays records. Reading never joins a group or commits an offset.

pub(crate) mod cursor;
pub(crate) mod filter;
pub(crate) mod formats;
pub(crate) mod json;
pub(crate) mod reader;
pub(crate) mod scan;
pub(crate) mod view;
