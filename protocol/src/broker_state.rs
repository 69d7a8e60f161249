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

impl std::fmt::Display for BrokerState {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Self::Fenced => "fenced",
            Self::Serving => "serving",
            Self::Leaving => "leaving",
        })
    }
}
