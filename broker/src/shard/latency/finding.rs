//! The causes of slow requests, their evidence, and the words for both.

use std::sync::Arc;

use inspect::latency::{Evidence, UnavailableCause};
use protocol::{BrokerId, TopicPartition};
use runtime::recorder::{Purpose, Sources, Span};

use super::trace::LastFollower;

/// Why a request was slow. `docs/internals/latency.md` gives the evidence for each cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    Device,
    DeviceShared,
    JournalFull,
    Memory,
    Interval,
    CoreHeld,
    CoreBusy,
    PageFaults,
    Preempted,
    CpuLimit,
    Paused,
    Follower,
    Quota,
    Transaction,
    HeadOfLine,
    ClientSlow,
    Network,
    Unknown,
    Validation,
}

impl Cause {
    /// Followers send indexes into this list, so add new causes only at its end.
    pub(crate) const ALL: [Self; 19] = [
        Self::Device,
        Self::DeviceShared,
        Self::JournalFull,
        Self::Memory,
        Self::Interval,
        Self::CoreHeld,
        Self::CoreBusy,
        Self::PageFaults,
        Self::Preempted,
        Self::CpuLimit,
        Self::Paused,
        Self::Follower,
        Self::Quota,
        Self::Transaction,
        Self::HeadOfLine,
        Self::ClientSlow,
        Self::Network,
        Self::Unknown,
        Self::Validation,
    ];

    pub(crate) const fn name(self) -> &'static str {
        inspect::latency::CAUSES[self as usize]
    }

    /// The source that the cause needs and that `sources` lack, if any.
    pub(crate) const fn missing_source(self, sources: Sources) -> Option<&'static str> {
        use Cause::{
            CoreBusy, CoreHeld, CpuLimit, Device, DeviceShared, PageFaults, Paused, Preempted,
        };
        match self {
            // Without the event loop's evidence, a busy core looks the same as a slow disk.
            Device | DeviceShared | CoreHeld | CoreBusy | PageFaults | Preempted | CpuLimit
            | Paused
                if !sources.event_loop =>
            {
                Some("the glommio engine does not time its polls and wake-ups")
            }
            Preempted | Paused if !sources.run_delay => {
                Some("the kernel reports no run-queue delay in /proc/thread-self/schedstat")
            }
            Preempted | CpuLimit | Paused if !sources.throttling => {
                Some("the process has a CPU quota, but cpu.stat of its cgroup cannot be read")
            }
            _ => None,
        }
    }
}

/// Lists the causes of slow requests that cannot be detected with `sources`.
pub fn unavailable_causes(sources: Sources) -> Vec<UnavailableCause> {
    let unavailable = |cause: Cause| {
        let reason = cause.missing_source(sources)?.to_owned();
        Some(UnavailableCause { cause: cause.name().to_owned(), reason })
    };
    Cause::ALL.into_iter().filter_map(unavailable).collect()
}

/// The evidence for a cause.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Detail {
    /// A fixed phrase.
    Text(&'static str),
    /// Other disk I/O overlapped: its main purpose and the bytes for that purpose.
    OtherIo(Purpose, u64),
    /// A long poll of a task.
    Task(&'static str),
    /// A long append for a client.
    Append(Arc<str>, Option<TopicPartition>),
    /// A long poll of a task, with its number of page faults.
    Faults(&'static str, u64),
    /// The tasks that ran longest in a busy period.
    Tasks(Arc<[&'static str; 3]>),
    Follower(LastFollower),
    /// The name and the limit of a quota.
    Quota(&'static str, f32),
    /// The broker of the transaction coordinator.
    Coordinator(Option<BrokerId>),
    /// The correlation id of an earlier request on the connection.
    EarlierRequest(i32),
    /// The round trip in microseconds, and the number of lost segments.
    Path(u32, u32),
}

/// The time that one cause cost one request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Finding {
    pub(crate) cause: Cause,
    pub(crate) nanos: u64,
    /// The longest stretch that the cause explains, to which `detail` belongs.
    pub(crate) span: Span,
    pub(crate) detail: Detail,
}

impl Finding {
    /// The partition whose topic belongs in [`Evidence::topic`].
    pub(crate) fn partition(&self) -> Option<TopicPartition> {
        if let Detail::Append(_, partition) = self.detail { partition } else { None }
    }

    /// The other broker that the request waited for.
    pub(crate) fn broker(&self) -> Option<BrokerId> {
        match self.detail {
            Detail::Follower(follower) => Some(follower.broker),
            Detail::Coordinator(broker) => broker,
            _ => None,
        }
    }

    /// The evidence, without topic names, for a request of `client_id`.
    pub(crate) fn evidence(&self, client_id: &str) -> Evidence {
        let mut found =
            Evidence { broker: self.broker().map(BrokerId::get), ..Evidence::default() };
        found.text = match &self.detail {
            Detail::Text(text) => (*text).to_owned(),
            Detail::OtherIo(purpose, bytes) => {
                (found.purpose, found.bytes) = (Some(purpose.name().to_owned()), Some(*bytes));
                let size =
                    if *bytes == 0 { String::new() } else { format!("{} of ", size(*bytes)) };
                format!("waiting for the disk during {size}{} I/O", purpose.name())
            }
            Detail::Task(task) => {
                found.tasks = vec![task_name(task)];
                format!("while the task {} held the core", found.tasks[0])
            }
            Detail::Append(client_id, _) => {
                found.client_id = Some(client_id.to_string());
                format!("while an append of the client {client_id:?} held the core")
            }
            Detail::Faults(task, count) => {
                found.tasks = vec![task_name(task)];
                format!("while the task {} had {count} page faults", found.tasks[0])
            }
            Detail::Tasks(tasks) => {
                found.tasks =
                    tasks.iter().filter(|it| !it.is_empty()).map(|it| task_name(it)).collect();
                format!("waiting for a core that was busy with {}", found.tasks.join(", "))
            }
            Detail::Follower(follower) => {
                // A delay that covers less than a tenth of the wait does not explain it.
                let delay = FollowerDelay::decode(follower.delay)
                    .filter(|it| it.cause == Cause::Unknown || it.nanos >= self.nanos / 10);
                let shared = delay.filter(|delay| delay.cause == Cause::DeviceShared);
                found.purpose = shared.map(|delay| delay.purpose.name().to_owned());
                let report = delay.map(FollowerDelay::clause).unwrap_or_default();
                format!("waiting for broker {}{report}", follower.broker)
            }
            Detail::Quota(name, limit) => {
                found.client_id = Some(client_id.to_owned());
                format!(
                    "throttled because the client {client_id:?} or its user exceeded {name}={limit}"
                )
            }
            Detail::Coordinator(None) => "waiting for the transaction coordinator".to_owned(),
            Detail::Coordinator(Some(broker)) => {
                format!("waiting for the transaction coordinator on broker {broker}")
            }
            Detail::EarlierRequest(id) => {
                found.correlation_id = Some(*id);
                format!("waiting behind the request with correlation id {id} on its connection")
            }
            Detail::Path(round_trip_us, losses) => format!(
                "in transfer, with a round trip of {} ms and {losses} lost segments",
                millis(u64::from(*round_trip_us) * 1000)
            ),
        };
        found
    }
}

/// What a follower reports about its own delay, in `ReplicaFetchEntry::delay`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FollowerDelay {
    /// [`Cause::Unknown`] if the follower found no delay.
    pub(crate) cause: Cause,
    pub(crate) nanos: u64,
    /// The overlapping I/O, for [`Cause::DeviceShared`].
    pub(crate) purpose: Purpose,
}

impl FollowerDelay {
    const UNIT_NANOS: u64 = 100_000;
    const TIME_MAX: u32 = (1 << 22) - 1;

    /// Bits 0 to 21 are the time in 0.1 ms, bits 22 to 27 the cause plus 1, the rest the purpose.
    pub(crate) fn encode(self) -> u32 {
        let time = (self.nanos / Self::UNIT_NANOS).min(Self::TIME_MAX.into()) as u32;
        time | (self.cause as u32 + 1) << 22 | (self.purpose as u32) << 28
    }

    /// Returns `None` for 0, and for a cause that this release does not have.
    pub(crate) fn decode(bits: u32) -> Option<Self> {
        Some(Self {
            cause: *Cause::ALL.get((bits >> 22 & 63).checked_sub(1)? as usize)?,
            nanos: u64::from(bits & Self::TIME_MAX) * Self::UNIT_NANOS,
            purpose: Purpose::ALL.get((bits >> 28) as usize).copied().unwrap_or_default(),
        })
    }

    fn clause(self) -> String {
        let (time, purpose) = (millis(self.nanos), self.purpose.name());
        match self.cause {
            Cause::Unknown => ", which reports no delay of its own".to_owned(),
            Cause::Device => format!(", whose journal write took {time} ms"),
            Cause::DeviceShared => {
                format!(", whose journal write took {time} ms during {purpose} I/O")
            }
            cause => format!(", which did not run for {time} ms ({})", cause.name()),
        }
    }
}

/// Shortens the type name of a task's future to a path such as `broker/server/connection/serve`.
pub(crate) fn task_name(type_name: &str) -> String {
    let path = type_name.split(['<', '{']).next().unwrap_or_default();
    let mut parts: Vec<&str> = path.split("::").filter(|part| !part.is_empty()).collect();
    // A method of a generic type, or of an `impl` in another module, follows the brackets.
    if let Some((_, method)) = type_name.rsplit_once(">::") {
        parts.extend(method.split("::").take_while(|part| !part.starts_with('{')));
    }
    parts.join("/")
}

/// Formats nanoseconds as milliseconds, with a decimal below 10 ms.
pub(crate) fn millis(nanos: u64) -> String {
    let decimals = match nanos {
        0..100_000 => 2,
        100_000..10_000_000 => 1,
        _ => 0,
    };
    format!("{:.decimals$}", nanos as f64 / 1e6)
}

fn size(bytes: u64) -> String {
    match bytes {
        0..0x20_0000 => format!("{} KiB", bytes.div_ceil(1024)),
        _ => format!("{} MiB", bytes >> 20),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_have_their_documented_names() {
        let name = |cause| openmetrics::snake_case(&format!("{cause:?}")).replace('_', "-");
        assert_eq!(Cause::ALL.map(name), inspect::latency::CAUSES);
    }

    #[test]
    fn a_follower_delay_round_trips_and_any_bits_decode() {
        let (cause, purpose) = (Cause::DeviceShared, Purpose::Preallocation);
        let delay = FollowerDelay { cause, nanos: 44_000_000, purpose };
        assert_eq!(FollowerDelay::decode(delay.encode()), Some(delay));
        let longest = FollowerDelay::decode(FollowerDelay { nanos: u64::MAX, ..delay }.encode());
        assert_eq!(longest.map(|it| (it.cause, it.nanos / 1_000_000_000)), Some((cause, 419)));
        assert_eq!([0, u32::MAX].map(FollowerDelay::decode), [None, None]);
    }

    #[test]
    fn task_names_are_paths() {
        for (type_name, name) in [
            ("broker::server::connection::serve::{{closure}}", "broker/server/connection/serve"),
            ("a::engine::Partition<a::b::State>::open::{{closure}}", "a/engine/Partition/open"),
            ("storage::x::<impl storage::Store>::grow::{{closure}}", "storage/x/grow"),
            ("event-loop", "event-loop"),
        ] {
            assert_eq!(task_name(type_name), name);
        }
    }
}
