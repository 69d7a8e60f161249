//! Migrates a group from the classic protocol to the consumer protocol (KIP-848) and back, one
//! member at a time, without losing a record.

use std::io;

use tests::broker::{Broker, Kind, Plan};
use tests::programs::Program;

use crate::member;
use crate::story::Story;
use crate::{end, must};
use tests::stream::Stream;

/// The name of this case in `--only` and in the output.
pub(crate) const NAME: &str = "migration";

/// Returns the first member's program, marked as missing if any client of this scenario is missing.
pub(crate) fn first() -> Program {
    let clients = member::changing();
    let missing = clients.iter().find_map(|client| client.missing);
    let mut first = clients[0].named(NAME);
    first.missing = missing;
    first
}

/// Starts with two classic members and replaces them with consumer-protocol members, killing the
/// broker while both kinds are in the group. Then migrates back.
pub(crate) fn live(
    story: &mut Story,
    broker: Broker,
    plan: &Plan,
    stream: Stream,
) -> io::Result<(Result<String, String>, Broker)> {
    let [confluent, java, java_848, confluent_848, aiokafka, kafka_python] = &member::changing();
    story.join_as(confluent)?;
    story.join_as(java)?;
    must!(broker, story.all_read(&[0, 1]));
    // The first consumer-protocol member upgrades the group.
    story.join_as(java_848)?;
    must!(broker, story.all_read(&[0, 1, 2]));
    must!(broker, story.goes(0));
    story.join_as(confluent_848)?;
    must!(broker, story.all_read(&[1, 2, 3]));
    must!(broker, story.reaches(&stream.ends()?));
    broker.kill()?;
    let broker = Broker::start(plan)?;
    must!(broker, story.reaches(&stream.ends()?));
    must!(broker, story.goes(1));
    must!(broker, story.reaches(&stream.ends()?));
    // Migrate back: the group is downgraded when the last consumer-protocol member leaves.
    story.join_as(aiokafka)?;
    must!(broker, story.all_read(&[2, 3, 4]));
    must!(broker, story.goes(2));
    story.join_as(kafka_python)?;
    must!(broker, story.all_read(&[3, 4, 5]));
    must!(broker, story.goes(3));
    must!(broker, story.all_read(&[4, 5]));
    must!(broker, story.reaches(&stream.ends()?));
    must!(broker, has_changed(plan));
    end(story, broker, plan, stream)
}

/// Checks the broker's log for a migration in each direction. Only possible with Corelog.
fn has_changed(plan: &Plan) -> Result<(), String> {
    let log = std::fs::read_to_string(&plan.log).unwrap_or_default();
    let ways = ["upgraded classic group to the consumer protocol", "downgraded consumer group to the classic protocol"];
    match ways.iter().find(|way| plan.kind == Kind::Corelog && !log.contains(**way)) {
        Some(way) => Err(format!("the broker log lacks {way:?}")),
        None => Ok(()),
    }
}
