//! Chrome's JSON trace format ("Trace Event Format").
//!
//! Slices on one thread must nest, and a viewer drops or misplaces those that do not. Requests and
//! I/O overlap freely, so each track is spread over as many threads, or lanes, as it needs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use inspect::latency::{Event, RequestTrace};
use serde_json::{Value, json};

use super::{BrokerTrace, Trace};

/// The order of a shard's tracks. Unknown tracks follow them.
const TRACKS: [&str; 5] = ["requests", "core", "journal", "device", "follower"];

/// A time range on a lane, in microseconds since the start of the trace.
#[derive(Debug, Clone, Copy)]
struct Slice {
    lane: usize,
    start: u64,
    end: u64,
}

#[derive(Clone, Copy)]
enum Entry<'a> {
    Request(&'a RequestTrace),
    Event(&'a Event),
}

impl Entry<'_> {
    fn start_unix_us(self) -> u64 {
        match self {
            Self::Request(request) => request.start_unix_us,
            Self::Event(event) => event.start_unix_us,
        }
    }

    fn duration_us(self) -> u64 {
        let ms = match self {
            Self::Request(request) => request.stages.iter().map(|it| it.duration_ms).sum(),
            Self::Event(event) => event.duration_ms,
        };
        micros(ms).max(1)
    }
}

fn micros(ms: f64) -> u64 {
    (ms * 1000.0).round() as u64
}

struct Encoder {
    out: Vec<u8>,
    origin_unix_us: u64,
    pid: usize,
    /// Lanes and flows are numbered across all brokers.
    lanes: usize,
    flows: usize,
}

pub(super) fn encode(trace: &Trace) -> Vec<u8> {
    let entries = trace.brokers.iter().flat_map(entries);
    let origin_unix_us = entries.map(Entry::start_unix_us).min().unwrap_or(0);
    let about = json!({ "start_unix_us": origin_unix_us, "gaps": trace.gaps() });
    let head = format!("{{\"displayTimeUnit\":\"ms\",\"otherData\":{about},\"traceEvents\":[");
    let mut encoder = Encoder { out: head.into(), origin_unix_us, pid: 0, lanes: 0, flows: 0 };
    for broker in &trace.brokers {
        // Not the broker's id, because Perfetto treats process 0 as the kernel's idle task.
        encoder.pid += 1;
        encoder.broker(broker);
    }
    encoder.out.extend_from_slice(b"\n]}\n");
    encoder.out
}

fn entries(trace: &BrokerTrace) -> impl Iterator<Item = Entry<'_>> {
    trace.requests.iter().map(Entry::Request).chain(trace.events.iter().map(Entry::Event))
}

impl Encoder {
    fn push(&mut self, mut event: Value) {
        event["pid"] = self.pid.into();
        let separator = if self.out.ends_with(b"[") { "\n" } else { ",\n" };
        self.out.extend_from_slice(format!("{separator}{event}").as_bytes());
    }

    fn metadata(&mut self, name: &str, lane: usize, args: &Value) {
        self.push(json!({ "ph": "M", "name": name, "tid": lane, "args": args }));
    }

    fn slice(&mut self, name: &str, category: &str, slice: Slice, args: &Value) {
        let Slice { lane, start, end } = slice;
        self.push(json!({
            "ph": "X", "name": name, "cat": category, "tid": lane, "ts": start, "dur": end - start,
            "args": args,
        }));
    }

    fn broker(&mut self, trace: &BrokerTrace) {
        self.metadata("process_name", 0, &json!({ "name": format!("broker {}", trace.broker) }));
        let mut tracks: BTreeMap<_, Vec<Entry<'_>>> = BTreeMap::new();
        for entry in entries(trace) {
            let (shard, name) = match entry {
                Entry::Request(request) => (request.shard, TRACKS[0]),
                Entry::Event(event) => (event.shard, event.track.as_str()),
            };
            let rank = TRACKS.iter().position(|it| *it == name).unwrap_or(TRACKS.len());
            tracks.entry((shard, rank, name)).or_default().push(entry);
        }
        let (mut groups, mut waiting) = (BTreeMap::new(), Vec::new());
        for ((shard, _, name), entries) in tracks {
            for (entry, slice) in self.place(&format!("shard {shard} {name}"), entries) {
                match entry {
                    Entry::Request(request) => {
                        self.request(request, slice);
                        waiting.extend(request.journal_group.map(|group| (group, slice)));
                    }
                    Entry::Event(event) => {
                        let args = json!({ "bytes": event.bytes, "group": event.journal_group });
                        self.slice(&event.name, name, slice, &args);
                        let group = event.journal_group.filter(|_| name == "journal");
                        groups.extend(group.map(|group| ((shard, group), slice)));
                    }
                }
            }
        }
        for (group, request) in waiting {
            if let Some(group) = groups.get(&group) {
                self.flow(request, *group);
            }
        }
    }

    /// Assigns each entry to the first lane that is free at its start, and names the lanes.
    fn place<'a>(&mut self, track: &str, mut entries: Vec<Entry<'a>>) -> Vec<(Entry<'a>, Slice)> {
        entries.sort_by_key(|entry| entry.start_unix_us());
        let (mut busy, mut free) = (BinaryHeap::new(), BTreeSet::new());
        let mut placed = Vec::with_capacity(entries.len());
        for entry in entries {
            let start = entry.start_unix_us() - self.origin_unix_us;
            while let Some(&Reverse((end, lane))) = busy.peek()
                && end <= start
            {
                busy.pop();
                free.insert(lane);
            }
            let lane = free.pop_first().unwrap_or_else(|| {
                self.lanes += 1;
                // Perfetto takes a thread whose id equals the process id for the main thread.
                let lane = 1_000 + self.lanes;
                self.metadata("thread_name", lane, &json!({ "name": track }));
                self.metadata("thread_sort_index", lane, &json!({ "sort_index": lane }));
                lane
            });
            let end = start.saturating_add(entry.duration_us());
            busy.push(Reverse((end, lane)));
            placed.push((entry, Slice { lane, start, end }));
        }
        placed
    }

    fn request(&mut self, request: &RequestTrace, slice: Slice) {
        let args = json!({
            "connection": request.connection, "correlation_id": request.correlation_id,
            "bytes": request.request_bytes, "error_code": request.error_code,
            "topic": request.topic, "partition": request.partition, "offset": request.offset,
            "total_ms": request.total_ms,
        });
        self.slice(&request.api, "request", slice, &args);
        // Rounding the boundaries, not the lengths, keeps the stages adjacent and inside.
        let (mut elapsed_ms, mut start) = (0.0, slice.start);
        for stage in &request.stages {
            elapsed_ms += stage.duration_ms;
            let end = slice.start.saturating_add(micros(elapsed_ms)).clamp(start, slice.end);
            if end > start {
                self.slice(&stage.stage, "stage", Slice { start, end, ..slice }, &json!({}));
            }
            start = end;
        }
    }

    /// Draws an arrow from a request to the journal group that made it durable.
    fn flow(&mut self, request: Slice, group: Slice) {
        let arrival = group.start.max(request.start);
        if arrival >= group.end {
            return;
        }
        self.flows += 1;
        for (phase, lane, at) in [("s", request.lane, request.start), ("f", group.lane, arrival)] {
            self.push(json!({
                "ph": phase, "bp": "e", "name": "journal group", "cat": "journal",
                "id": self.flows, "tid": lane, "ts": at,
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use inspect::latency::StageTime;
    use proptest::prelude::*;

    use super::*;

    fn request(start_unix_us: u64, stages: &[f64]) -> RequestTrace {
        let stage = |ms: &f64| StageTime { stage: "append".to_owned(), duration_ms: *ms };
        RequestTrace {
            start_unix_us,
            stages: stages.iter().map(stage).collect(),
            journal_group: Some((0, 7)),
            ..RequestTrace::default()
        }
    }

    fn encoded(requests: Vec<RequestTrace>, events: Vec<Event>) -> Vec<Value> {
        let brokers = vec![BrokerTrace { requests, events, ..BrokerTrace::default() }];
        let trace: Value = serde_json::from_slice(&encode(&Trace { brokers })).unwrap();
        trace["traceEvents"].as_array().unwrap().clone()
    }

    #[test]
    fn a_flow_leads_from_a_request_to_its_journal_group() {
        let group = Event {
            track: "journal".to_owned(),
            name: "group".to_owned(),
            start_unix_us: 5_100,
            duration_ms: 1.0,
            journal_group: Some(7),
            ..Event::default()
        };
        let events = encoded(vec![request(5_000, &[2.0])], vec![group]);
        let at = |key: &str, value: &str| {
            let event = events.iter().find(|it| it[key] == value).unwrap();
            (event["tid"].clone(), event["ts"].as_u64().unwrap())
        };
        assert_eq!(at("ph", "s"), at("cat", "request"));
        assert_eq!(at("ph", "f"), at("name", "group"));
        assert_eq!((at("ph", "s").1, at("ph", "f").1), (0, 100));
    }

    proptest! {
        #[test]
        fn the_slices_of_a_lane_nest(
            requests in prop::collection::vec((0..50_u64, prop::collection::vec(0.0..0.01, 0..4)), 1..12),
        ) {
            let all = requests.iter().map(|(start, stages)| request(*start, stages)).collect();
            let events = encoded(all, Vec::new());
            let slices: Vec<_> = events.iter().filter(|it| it["ph"] == "X").collect();
            let range = |it: &Value| {
                let start = it["ts"].as_u64().unwrap();
                start..start + it["dur"].as_u64().unwrap()
            };
            let parents: Vec<_> = slices.iter().filter(|it| it["cat"] == "request").collect();
            prop_assert_eq!(parents.len(), requests.len());
            // Every slice overlaps exactly one request of its lane, and is inside it.
            for slice in &slices {
                let inner = range(slice);
                let lane = parents.iter().filter(|it| it["tid"] == slice["tid"]).map(|it| range(it));
                let outer: Vec<_> =
                    lane.filter(|it| it.start < inner.end && inner.start < it.end).collect();
                prop_assert_eq!(outer.len(), 1);
                prop_assert!(outer[0].start <= inner.start && inner.end <= outer[0].end);
            }
        }
    }
}
