//! Verifies that the consumers detect faults: topics that were deliberately written wrong must fail
//! their checks.

use std::io;
use std::path::Path;
use std::sync::Arc;

use tests::records::{self, Row};
use tests::seeded::SeededRng;

use crate::client::Client;
use crate::job::{self, Job, Role, TopicJob};
use crate::{PARTITIONS, Run, now_ms, print_line};

/// A few records suffice to contain one fault.
const RECORDS: usize = 30;

/// Corrupts one record, the record order, or the record count.
type Corruption = fn(&mut Vec<Row>);

const FAULTS: [(&str, Corruption); 7] = [
    ("value", |rows| rows[17].value.push('!')),
    ("key", |rows| rows[11].key = "another".into()),
    ("time", |rows| rows[20].time += 1),
    // Swap two records of different partitions, so that only the sequence header is wrong.
    ("header", |rows| rows.swap(4, 5)),
    ("order", |rows| rows.swap(4, 7)),
    ("missing", |rows| drop(rows.pop())),
    ("extra", |rows| {
        let row = rows[29].clone();
        rows.push(row);
    }),
];

/// Writes the corrupted topics and one intact topic; every consumer must distinguish them.
pub(crate) fn check(run: &mut Run, clients: &[Arc<Client>]) -> io::Result<()> {
    let Some(writer) = job::topic_maker(clients) else {
        print_line("no canary: it needs franz-go");
        return Ok(());
    };
    let expected_file = run.dir.join("canary.jsonl");
    let mut seeded = SeededRng::new(run.options.seed);
    let rows = records::generate(RECORDS, PARTITIONS, now_ms() - 1_000_000, &mut seeded);
    records::write(&expected_file, &rows)?;
    let mut topics = vec![write_corrupted(run, writer, &expected_file, "sound", &rows, |_| {})?];
    for (name, fault) in FAULTS {
        topics.push(write_corrupted(run, writer, &expected_file, name, &rows, fault)?);
    }

    let readers = clients.iter().filter(|client| client.runs() && client.consumes);
    let jobs: Vec<_> = readers
        .map(|client| (Arc::clone(client), Job::new(Role::Consume, run, client, topics.clone())))
        .collect();
    for (client, job, outcome) in job::run_all(jobs, run.options.jobs, run.limit()) {
        let misjudged: Vec<&str> = job
            .topics
            .iter()
            .filter(|topic| outcome.of(&topic.topic, RECORDS).is_ok() != (topic.codec == "sound"))
            .map(|topic| topic.codec.as_str())
            .collect();
        let text = if misjudged.is_empty() {
            format!("{} detects every injected fault", client.name)
        } else {
            format!("{} misjudged injected faults: {}", client.name, misjudged.join(", "))
        };
        run.table.note(misjudged.is_empty(), text);
    }
    Ok(())
}

fn write_corrupted(
    run: &Run,
    writer: &Arc<Client>,
    expected_file: &Path,
    name: &str,
    rows: &[Row],
    fault: Corruption,
) -> io::Result<TopicJob> {
    let mut corrupted = rows.to_vec();
    fault(&mut corrupted);
    let file = run.dir.join(format!("canary-{name}.jsonl"));
    records::write(&file, &corrupted)?;
    let mut topic = TopicJob::of(writer, "none", expected_file, 0);
    topic.topic = format!("canary.{name}");
    let job = Job::new(Role::Produce, run, writer, vec![topic.clone()]).sending(&file);
    let jobs = vec![(Arc::clone(writer), job)];
    for (_, _, outcome) in job::run_all(jobs, 1, run.limit()) {
        outcome.of(&topic.topic, corrupted.len()).map_err(io::Error::other)?;
    }
    topic.codec = name.into();
    Ok(topic)
}
