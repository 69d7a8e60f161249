//! Object storage for tiered topics.
