//! The state of a registered broker, as sent in heartbeat responses and stored in metadata records.

/// What a registered broker may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum BrokerState {
    /// Not heard of, or not ready yet: it may not lead, and is in an in-sync set only as its last member.
    Fenced,
    /// It leads and follows.
    #[default]
    Serving,
    /// Its leaderships are moving away, because it wants to stop.
    Leaving,
}
