//! Migrates a group from the classic protocol to the consumer protocol (KIP-848) and back, one
//! member at a time, without losing a record.

use std::io;

use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::programs::Program;

use crate::group_run::GroupRun;
use crate::member;
use crate::{finish_scenario, must};
use tests::stream::Stream;

/// The name of this case in `--only` and in the output.
pub(crate) const NAME: &str = "migration";

/// Returns the first member's program, marked as missing if any client of this scenario is missing.
pub(crate) fn first() -> Program {
    let clients = member::migration_clients();
    let missing = clients.iter().find_map(|client| client.missing);
    let mut first = clients[0].named(NAME);
    first.missing = missing;
    first
}

/// Starts with two classic members and replaces them with consumer-protocol members, killing the
/// broker while both kinds are in the group. Then migrates back.
pub(crate) fn run_scenario(
    group: &mut GroupRun,
    broker: Broker,
    plan: &LaunchPlan,
    stream: Stream,
) -> io::Result<(Result<String, String>, Broker)> {
    let [confluent, java, java_848, confluent_848, aiokafka, kafka_python] =
        &member::migration_clients();
    group.join_as(confluent)?;
    group.join_as(java)?;
    must!(broker, group.await_members_read(&[0, 1]));
    // The first consumer-protocol member upgrades the group.
    group.join_as(java_848)?;
    must!(broker, group.await_members_read(&[0, 1, 2]));
    must!(broker, group.leave_member(0));
    group.join_as(confluent_848)?;
    must!(broker, group.await_members_read(&[1, 2, 3]));
    must!(broker, group.await_offsets(&stream.ends()?));
    broker.kill()?;
    let broker = Broker::start(plan)?;
    must!(broker, group.await_offsets(&stream.ends()?));
    must!(broker, group.leave_member(1));
    must!(broker, group.await_offsets(&stream.ends()?));
    // Migrate back: the group is downgraded when the last consumer-protocol member leaves.
    group.join_as(aiokafka)?;
    must!(broker, group.await_members_read(&[2, 3, 4]));
    must!(broker, group.leave_member(2));
    group.join_as(kafka_python)?;
    must!(broker, group.await_members_read(&[3, 4, 5]));
    must!(broker, group.leave_member(3));
    must!(broker, group.await_members_read(&[4, 5]));
    must!(broker, group.await_offsets(&stream.ends()?));
    must!(broker, check_migrated(plan));
    finish_scenario(group, broker, plan, stream)
}

/// Checks the broker's log for a migration in each direction. Only possible with Corelog.
fn check_migrated(plan: &LaunchPlan) -> Result<(), String> {
    let log = std::fs::read_to_string(&plan.log).unwrap_or_default();
    let messages = [
        "upgraded classic group to the consumer protocol",
        "downgraded consumer group to the classic protocol",
    ];
    match messages
        .iter()
        .find(|message| plan.kind == BrokerKind::Corelog && !log.contains(**message))
    {
        Some(message) => Err(format!("the broker log lacks {message:?}")),
        None => Ok(()),
    }
}
