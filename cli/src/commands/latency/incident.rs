//! Prints incidents: a list, or one incident with the stages of its slowest request.

use std::io::Write;

use inspect::causes::about_cause;
use inspect::latency::{Incident, POLL_STAGE, RequestTrace};
use protocol::ErrorCode;

use crate::support::error::CliError;
use crate::support::latency_summary::bar;
use crate::support::print::{new_table, print_line};
use crate::support::reports::{human_ms, print_aligned, printable};
use crate::support::size::{human_bytes, human_duration};

/// The width of the timeline of a request.
const TIMELINE_COLUMNS: usize = 40;

pub(super) fn print_list(
    out: &mut dyn Write,
    incidents: &[Incident],
    now_ms: i64,
) -> Result<(), CliError> {
    let mut table = new_table(&["ID", "WHEN", "DELAY", "REQUESTS", "CAUSE", "EVIDENCE"]);
    for incident in incidents {
        let age_ms = now_ms.saturating_sub((incident.start_unix_us / 1000).cast_signed());
        table.add_row([
            incident.id.clone(),
            format!("{} ago", human_duration(age_ms)),
            human_ms(incident.duration_ms),
            incident.victims.to_string(),
            incident.cause.clone(),
            printable(&incident.evidence.text),
        ]);
    }
    print_aligned(out, table, 1..4)
}

pub(super) fn print(out: &mut dyn Write, incident: &Incident) -> Result<(), CliError> {
    print_line(out, &format!("{}\n", printable(&incident.explanation)))?;
    let (meaning, advice) = about_cause(&incident.cause);
    let began = jiff::Timestamp::from_microsecond(incident.start_unix_us.cast_signed());
    let began = began.map(|at| format!("{at:.3}")).unwrap_or_default();
    let lasted = human_ms(incident.end_unix_us.saturating_sub(incident.start_unix_us) as f64 / 1e3);
    let clients: Vec<_> = incident.client_ids.iter().map(|it| printable(it)).collect();
    let Incident { id, broker, shard, cause, victims, evidence, .. } = incident;
    let fields = [
        ("Incident", Some(format!("{id}, on shard {shard} of broker {broker}"))),
        ("Cause", Some(format!("{cause}: {meaning}"))),
        ("Caused by", evidence.client_id.as_deref().map(|it| format!("client {}", printable(it)))),
        ("Topic", evidence.topic.clone()),
        ("Began", Some(format!("{began}, and lasted {lasted}"))),
        ("Requests", Some(format!("{victims}, from {}", printable(&clients.join(", "))))),
        ("What to do", Some(advice.to_owned())),
    ];
    for (name, value) in fields.iter().filter_map(|(name, value)| Some((name, value.as_ref()?))) {
        print_line(out, &format!("{name:<12}{value}"))?;
    }
    let Some((slowest, others)) = incident.slowest.split_first() else { return Ok(()) };
    print_line(out, &format!("\nSlowest request: {}", describe(slowest)))?;
    let timeline = Timeline::of(slowest);
    print_stages(out, slowest, &timeline)?;

    let mut causes = new_table(&["CAUSE", "TIME", "EVIDENCE"]);
    for part in &slowest.causes {
        causes.add_row([&part.cause, &human_ms(part.duration_ms), &printable(&part.evidence.text)]);
    }
    print_line(out, "")?;
    print_aligned(out, causes, [1])?;
    print_events(out, incident, &timeline)?;
    if !others.is_empty() {
        print_line(out, "\nNext slowest requests")?;
    }
    others.iter().try_for_each(|request| print_line(out, &describe(request)))
}

fn describe(request: &RequestTrace) -> String {
    let mut text = request.api.clone();
    if let (Some(topic), Some(partition)) = (&request.topic, request.partition) {
        text += &format!(" to {topic}-{partition}");
    }
    if let Some(offset) = request.offset {
        text += &format!(" at offset {offset}");
    }
    let (client, size) = (printable(&request.client_id), human_bytes(request.request_bytes));
    let bound = if request.is_lower_bound { "at least " } else { "" };
    text += &format!(" from {client}, {size}, {bound}{}", human_ms(request.total_ms));
    if request.error_code != 0 {
        text += &format!(", {}", ErrorCode::from_wire(request.error_code).name());
    }
    text
}

/// The time from the arrival of a request to its response.
struct Timeline {
    start_unix_us: u64,
    length_ms: f64,
}

impl Timeline {
    fn of(request: &RequestTrace) -> Self {
        let length_ms: f64 = request.stages.iter().map(|it| it.duration_ms).sum();
        Self { start_unix_us: request.start_unix_us, length_ms: length_ms.max(f64::EPSILON) }
    }

    /// Draws the part of an interval that is on the timeline.
    fn draw(&self, from_ms: f64, duration_ms: f64) -> String {
        let share = |ms: f64| (ms / self.length_ms).clamp(0.0, 1.0);
        let (from, to) = (share(from_ms), share(from_ms + duration_ms));
        " ".repeat((from * TIMELINE_COLUMNS as f64).round() as usize)
            + &bar(to - from, TIMELINE_COLUMNS)
    }
}

fn print_stages(
    out: &mut dyn Write,
    request: &RequestTrace,
    timeline: &Timeline,
) -> Result<(), CliError> {
    let mut table = new_table(&["STAGE", "TIME", ""]);
    let mut from_ms = 0.0;
    for stage in &request.stages {
        let note = if stage.stage == POLL_STAGE { " (not counted)" } else { "" };
        table.add_row([
            format!("{}{note}", stage.stage),
            human_ms(stage.duration_ms),
            timeline.draw(from_ms, stage.duration_ms),
        ]);
        from_ms += stage.duration_ms;
    }
    print_aligned(out, table, [1])
}

fn print_events(
    out: &mut dyn Write,
    incident: &Incident,
    timeline: &Timeline,
) -> Result<(), CliError> {
    // `--json` also has the events that are too short to explain anything.
    let relevant = incident.events.iter().filter(|it| it.duration_ms >= timeline.length_ms / 100.0);
    let mut events: Vec<_> = relevant.collect();
    if events.is_empty() {
        return Ok(());
    }
    print_line(out, "\nMeanwhile in the broker")?;
    events.sort_by_key(|it| it.start_unix_us);
    let mut table = new_table(&["SHARD", "TRACK", "EVENT", "SIZE", "TIME", ""]);
    for event in events {
        let from_ms = (event.start_unix_us as f64 - timeline.start_unix_us as f64) / 1000.0;
        table.add_row([
            event.shard.to_string(),
            event.track.clone(),
            printable(&event.name),
            if event.bytes > 0 { human_bytes(event.bytes) } else { String::new() },
            human_ms(event.duration_ms),
            timeline.draw(from_ms, event.duration_ms),
        ]);
    }
    print_aligned(out, table, [3, 4])
}
