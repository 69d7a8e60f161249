//! Routes ConsumerGroupHeartbeat requests (KIP-848) to their group.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use metadata::acl::{Operation, ResourceType};
use metadata::{Image, Resource};
use protocol::{ErrorCode, TopicId};
use uuid::Builder;

use super::consumer::{Beat, Partitions, Refusal, Told, Topics, compile_expression};
use super::home::Home;
use super::migration;
use crate::coordinators::engine::at_home;
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};
use crate::shard::who::Who;

/// A ConsumerGroupHeartbeat request in a form that can be sent between shards. Fields that are
/// `None` are unchanged.
#[derive(Debug, Clone)]
pub(crate) struct HeartbeatRequest {
    pub(crate) group: String,
    /// Empty if the broker must generate the member ID.
    pub(crate) member_id: String,
    pub(crate) epoch: i32,
    pub(crate) instance_id: Option<String>,
    pub(crate) rack_id: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) rebalance_timeout: Option<Duration>,
    pub(crate) names: Option<Vec<String>>,
    pub(crate) expression: Option<String>,
    pub(crate) assignor: Option<String>,
    pub(crate) owned: Option<Partitions>,
    /// The requesting client, if ACLs may hide topics from it.
    pub(crate) who: Option<Arc<Who>>,
}

/// Handles a ConsumerGroupHeartbeat request on the shard that owns the group.
pub(crate) async fn heartbeat(shard: &Rc<Shard>, request: HeartbeatRequest) -> Told {
    let group = request.group.clone();
    let told = at_home(shard, &group, move |there, home: Rc<Home>| {
        // Submit outside the future, so that heartbeats are processed in arrival order.
        let asked = ask(&there, &home, request);
        async move {
            match asked {
                Ok(answer) => {
                    let response = answer.await.map_err(|_closed| ErrorCode::NotCoordinator)?;
                    if response.code == ErrorCode::GroupMaxSizeReached {
                        limits::reached(&there, Limit::ConsumerGroupSize);
                    }
                    Ok(response)
                }
                Err(refusal) => Ok(Told::refused(refusal)),
            }
        }
    });
    told.await.unwrap_or_else(|code| Told::refused(code.into()))
}

fn ask(
    shard: &Shard,
    home: &Home,
    request: HeartbeatRequest,
) -> Result<runtime::sync::OneReceiver<Told>, Refusal> {
    let group = request.group.clone();
    if request.epoch == 0 {
        // An invalid request must not change the group's protocol.
        if let Some(expression) = &request.expression {
            compile_expression(expression)?;
        }
        migration::make_consumer(shard, home, &group)?;
    }
    let topics = Described { shard, image: shard.view.image(), who: request.who.clone() };
    let beat = to_beat(shard, home, request);
    let joins = beat.epoch == 0;
    let (asker, answer) = home.await_beat();
    let asked = home.with_consumer(shard, &group, |consumer, now, out| {
        consumer.heartbeat(now, asker, beat, &topics, out);
    });
    asked.map_err(|code| Refusal {
        code,
        message: "There is no such group of the consumer protocol.",
    })?;
    if joins {
        home.observe_size(shard, &group);
    }
    Ok(answer)
}

fn to_beat(shard: &Shard, home: &Home, request: HeartbeatRequest) -> Beat {
    let text = |text: Option<String>| text.map(Rc::<str>::from);
    let member_id = if request.member_id.is_empty() {
        let (high, low) = (u128::from(shard.world.random()), u128::from(shard.world.random()));
        let unique = Builder::from_random_bytes((high << 64 | low).to_be_bytes()).into_uuid();
        Rc::from(unique.to_string())
    } else {
        Rc::from(request.member_id)
    };
    let image = shard.view.image();
    // Group-level configuration overrides.
    let own = image.configs(&Resource::Group(request.group));
    let millis = |name: &str, otherwise| {
        let set = own.and_then(|own| own.get(name)?.parse().ok());
        set.map_or(otherwise, Duration::from_millis)
    };
    Beat {
        member_id,
        epoch: request.epoch,
        instance_id: text(request.instance_id),
        rack_id: text(request.rack_id),
        client_id: Rc::from(request.client_id),
        client_host: Rc::from(request.client_host),
        rebalance_timeout: request.rebalance_timeout,
        names: request.names.map(|names| names.into_iter().map(Rc::from).collect()),
        expression: text(request.expression),
        assignor: text(request.assignor),
        owned: request.owned,
        session: millis(
            "consumer.session.timeout.ms",
            home.machine.settings.consumer_rules.session,
        ),
        interval: millis(
            "consumer.heartbeat.interval.ms",
            home.machine.settings.consumer_rules.interval,
        ),
    }
}

/// Topic metadata filtered for one member: its regular expressions match only topics it is
/// authorized to describe.
struct Described<'a> {
    shard: &'a Shard,
    image: Rc<Image>,
    who: Option<Arc<Who>>,
}

impl Topics for Described<'_> {
    fn version(&self) -> i64 {
        Topics::version(&*self.image)
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        self.image.find(name)
    }

    fn name(&self, id: TopicId) -> Option<Rc<str>> {
        self.image.name(id)
    }

    fn each(&self, visit: &mut dyn FnMut(&Rc<str>)) {
        let acls = self.shard.view.acls();
        self.image.each(&mut |name| {
            let may = |who: &Who| who.may(&acls, Operation::Describe, ResourceType::Topic, name);
            if self.who.as_deref().is_none_or(may) {
                visit(name);
            }
        });
    }
}
