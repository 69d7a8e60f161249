//! The state of a registered broker, as sent in heartbeat responses and stored in metadata records.

/// The state of a registered broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum BrokerState {
    /// Missing heartbeats or not yet ready. The broker cannot lead, and stays in an ISR only as its
    /// last member.
    Fenced,
    /// Active: the broker can be a leader or a follower.
    #[default]
    Serving,
    /// In controlled shutdown: leadership is moving to other brokers.
    Leaving,
}
