//! Per-group configs are validated, listed, survive a kill and are applied to members.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::list_config_resources::{
    ListConfigResourcesRequest, ListConfigResourcesResponse,
};

use super::{Member, find, topic_id};
use crate::configs::{DELETE, DescribedConfig, SET, change, describe, describe_one};
use crate::wire::{Client, Server};

const GROUP: i8 = 32;
const INTERVAL: &str = "consumer.heartbeat.interval.ms";
const SESSION: &str = "consumer.session.timeout.ms";

fn listed(client: &mut Client) -> Vec<String> {
    let request = ListConfigResourcesRequest { resource_types: vec![GROUP] };
    let response = client.call(Api::ListConfigResources, 1, &request);
    let decoded = response.read::<ListConfigResourcesResponse<'_>>();
    assert_eq!(decoded.error_code, ErrorCode::None);
    decoded.config_resources.iter().map(|one| one.resource_name.to_owned()).collect()
}

#[test]
fn group_configs_override_broker_defaults() {
    let mut server = Server::start(&["--shards", "2"]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    find(&mut client, "g");
    let below = format!("group.{INTERVAL}=5000:5");
    let by_default: DescribedConfig = (Some("5000".to_owned()), 5, vec![below.clone()]);
    assert_eq!(describe_one(&mut client, GROUP, "g", INTERVAL), by_default);
    assert_eq!(listed(&mut client), [""; 0]);
    let mut set = |kind, key, value| change(&mut client, 1, (GROUP, "g"), &[(kind, key, value)]);
    assert_eq!(set(SET, INTERVAL, Some(" 7000 ")), ErrorCode::None);
    assert_eq!(set(SET, SESSION, Some("50000")), ErrorCode::None);
    for (key, value) in [
        (INTERVAL, "4999"),
        (INTERVAL, "15001"),
        (INTERVAL, "often"),
        (SESSION, "44999"),
        (SESSION, "60001"),
        ("retention.ms", "1"),
    ] {
        assert_eq!(set(SET, key, Some(value)), ErrorCode::InvalidConfig, "{key}={value}");
    }
    let nameless = change(&mut client, 1, (GROUP, ""), &[(SET, INTERVAL, Some("7000"))]);
    assert_eq!(nameless, ErrorCode::InvalidRequest);
    server.kill_and_restart();
    client = server.connect();
    find(&mut client, "g");
    let own: DescribedConfig =
        (Some("7000".to_owned()), 8, vec![format!("{INTERVAL}=7000:8"), below]);
    assert_eq!(describe_one(&mut client, GROUP, "g", INTERVAL), own);
    assert_eq!(listed(&mut client), ["g"]);
    // The list includes the configs of other group types too.
    assert_eq!(describe(&mut client, 4, GROUP, "g").len(), 21);
    let topic = topic_id(&mut client, "t");
    let (connection, assigned) = (server.connect(), std::collections::BTreeSet::new());
    let mut member = Member { client: connection, group: "g", id: "m", topic, epoch: 0, assigned };
    assert_eq!(member.full_heartbeat(&[]).interval_ms, 7000);
    assert_eq!(change(&mut client, 1, (GROUP, "g"), &[(DELETE, INTERVAL, None)]), ErrorCode::None);
    assert_eq!(describe_one(&mut client, GROUP, "g", INTERVAL), by_default);
    // The change applies immediately, also to existing members.
    assert_eq!(member.full_heartbeat(&[0]).interval_ms, 5000);
    assert_eq!(change(&mut client, 1, (GROUP, "g"), &[(DELETE, SESSION, None)]), ErrorCode::None);
    assert_eq!(listed(&mut client), [""; 0]);
}
