//! Routes ShareGroupHeartbeat requests and administrative requests to their share group.

use std::rc::Rc;
use std::time::Duration;

use metadata::config::{Layers, group_key};
use metadata::{Image, Resource};
use protocol::{ErrorCode, TopicPartition};
use runtime::TaskClass;
use runtime::sync::{OneReceiver, oneshot};

use super::consumer::{Refusal, Told};
use super::home::{Home, Kind, Then};
use super::share::{ShareBeat, ShareGroup, SharePerson};
use super::{Group, find_or_make};
use crate::coordinators::engine::at_home;
use crate::coordinators::shares;
use crate::shard::Shard;

/// A ShareGroupHeartbeat request in a form that can be sent between shards. Fields that are `None`
/// are unchanged.
#[derive(Debug, Clone)]
pub(crate) struct ShareHeartbeat {
    pub(crate) group: String,
    pub(crate) member_id: String,
    pub(crate) epoch: i32,
    pub(crate) rack_id: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) names: Option<Vec<String>>,
}

/// Handles a ShareGroupHeartbeat request on the shard that owns the group.
pub(crate) async fn heartbeat(shard: &Rc<Shard>, request: ShareHeartbeat) -> Told {
    let group = request.group.clone();
    let told = at_home(shard, &group, move |there, home: Rc<Home>| {
        // Submit outside the future, so that heartbeats are processed in arrival order.
        let asked = match initialize_added(&there, &home, &request.group) {
            None => Ok(ask(&there, &home, request)),
            Some(initialized) => Err((initialized, request)),
        };
        async move {
            let asked = match asked {
                Ok(asked) => asked,
                Err((initialized, request)) => {
                    // After a timeout a later heartbeat assigns the added partitions.
                    let timeout = there.shares.settings.write_timeout;
                    let _in_time = there.world.timeout(timeout, initialized).await;
                    home.check_serving()?;
                    ask(&there, &home, request)
                }
            };
            match asked {
                Ok(answer) => answer.await.map_err(|_closed| ErrorCode::NotCoordinator),
                Err(refusal) => Ok(Told::refused(refusal)),
            }
        }
    });
    told.await.unwrap_or_else(|code| Told::refused(code.into()))
}

/// Starts writing the start offsets of partitions that were added to the group's topics, if there
/// are any. The receiver completes when that has ended.
fn initialize_added(shard: &Rc<Shard>, home: &Rc<Home>, group: &str) -> Option<OneReceiver<()>> {
    let image = shard.view.image();
    let added =
        home.with_share(shard, group, |share, _, _| share.begin_initializing(image.as_ref()));
    let mut added = added.ok().filter(|added| !added.is_empty())?;
    let (done, initialized) = oneshot();
    let (there, home, group) = (Rc::clone(shard), Rc::clone(home), group.to_owned());
    shard.world.spawn(TaskClass::Serve, async move {
        let mut count = 0;
        for partition in &added {
            if let Err(code) = shares::initialize(&there, &group, *partition).await {
                tracing::warn!(group, %partition, %code,
                    "cannot write the start offset of an added partition; it is not assigned yet");
                break;
            }
            count += 1;
        }
        added.truncate(count);
        let _deleted =
            home.with_share(&there, &group, |share, _, _| share.end_initializing(&added));
        let _timed_out = done.send(());
    });
    Some(initialized)
}

fn ask(shard: &Shard, home: &Home, request: ShareHeartbeat) -> Result<OneReceiver<Told>, Refusal> {
    let group = request.group.clone();
    if request.epoch == 0 {
        make_share(shard, home, &group)?;
    }
    let beat = to_beat(shard, request);
    let image = shard.view.image();
    let (asker, answer) = home.await_beat();
    let asked = home.with_share(shard, &group, |share, now, out| {
        share.heartbeat(now, asker, beat, image.as_ref(), out);
    });
    asked.map_err(|code| Refusal { code, message: "There is no such share group." })?;
    Ok(answer)
}

/// Ensures that `id` is a share group. An existing group of another type is never converted.
fn make_share(shard: &Shard, home: &Home, id: &str) -> Result<(), Refusal> {
    find_or_make(shard, home, id)?;
    let mut groups = home.machine.groups.borrow_mut();
    let Some(Group { kind, offsets, recorded, .. }) = groups.get_mut(id) else {
        return Err(ErrorCode::GroupIdNotFound.into());
    };
    match kind {
        Kind::Share(_) => Ok(()),
        // The group is only a placeholder, with no members, offsets or records.
        Kind::Classic(classic) if classic.is_idle() && offsets.is_empty() && !*recorded => {
            *kind = Kind::Share(Box::new(ShareGroup::new(Rc::from(id))));
            Ok(())
        }
        Kind::Classic(_) | Kind::Consumer(_) | Kind::Streams(_) => Err(Refusal {
            code: ErrorCode::GroupIdNotFound,
            message: "The group is not a share group.",
        }),
    }
}

fn to_beat(shard: &Shard, request: ShareHeartbeat) -> ShareBeat {
    let image: &Image = &shard.view.image();
    let config = &shard.config;
    let layers = Layers::new(image, config.broker_id, &config.kafka_settings);
    let own = image.configs(&Resource::Group(request.group));
    let millis = |name: &str| {
        let key = group_key(name).expect("a known group setting");
        let value = layers.group_value(own, key).0;
        Duration::from_millis(value.trim().parse().unwrap_or(5_000))
    };
    ShareBeat {
        member_id: Rc::from(request.member_id),
        epoch: request.epoch,
        rack_id: request.rack_id.map(Rc::from),
        client_id: Rc::from(request.client_id),
        client_host: Rc::from(request.client_host),
        names: request.names.map(|names| names.into_iter().map(Rc::from).collect()),
        session: millis("share.session.timeout.ms"),
        interval: millis("share.heartbeat.interval.ms"),
        size_max: shard.shares.settings.size_max,
    }
}

/// A share group as reported by ShareGroupDescribe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DescribedShare {
    pub(crate) state: &'static str,
    pub(crate) epoch: i32,
    pub(crate) members: Vec<SharePerson>,
    /// All partitions of the topics that the group has consumed.
    pub(crate) places: Vec<TopicPartition>,
    /// Those of them, in ascending order, that start at offset 0 and may have no state yet.
    pub(crate) added: Vec<TopicPartition>,
}

/// Describes the state and members of a share group.
///
/// # Errors
/// The group does not exist or has another type, or its group coordinator is not available on this
/// broker.
pub(crate) async fn describe(shard: &Rc<Shard>, group: &str) -> Result<DescribedShare, ErrorCode> {
    let id = group.to_owned();
    at_home(shard, group, move |there, home: Rc<Home>| async move {
        match home.machine.groups.borrow().get(id.as_str()).map(|group| &group.kind) {
            Some(Kind::Share(share)) => {
                let (epoch, members) = share.describe();
                let added = share.added_partitions(there.view.image().as_ref());
                let places = [share.places(), added.clone()].concat();
                Ok(DescribedShare { state: share.state(), epoch, members, places, added })
            }
            Some(Kind::Classic(_) | Kind::Consumer(_) | Kind::Streams(_)) | None => {
                Err(ErrorCode::GroupIdNotFound)
            }
        }
    })
    .await
}

/// Adds (`Some`) or removes (`None`) initialized topics of a share group, and returns once the
/// change is committed. Adding a topic creates the group if necessary.
///
/// # Errors
/// The group has members or another type, or its group coordinator is not available on this broker.
pub(crate) async fn note_topics(
    shard: &Rc<Shard>,
    group: &str,
    topics: Vec<(protocol::TopicId, Option<(String, u32)>)>,
) -> Result<(), ErrorCode> {
    let id = group.to_owned();
    at_home(shard, group, move |there, home: Rc<Home>| async move {
        let (done, answer) = oneshot();
        {
            if topics.iter().any(|(_, topic)| topic.is_some()) {
                make_share(&there, &home, &id).map_err(|refusal| refusal.code)?;
            }
            let mut groups = home.machine.groups.borrow_mut();
            let share = match groups.get_mut(id.as_str()).map(|group| &mut group.kind) {
                Some(Kind::Share(share)) => share,
                None if topics.is_empty() => return Ok(()),
                _ => return Err(ErrorCode::GroupIdNotFound),
            };
            if !share.is_idle() {
                return Err(ErrorCode::NonEmptyGroup);
            }
            let mut lines = None;
            for (topic, noted) in topics {
                let noted = noted.map(|(name, partitions)| (Rc::from(name), partitions));
                lines = Some(share.set_read(topic, noted));
            }
            drop(groups);
            let Some(lines) = lines else { return Ok(()) };
            let then = Then::Offsets { group: Rc::from(id), changes: Vec::new(), done: Some(done) };
            home.write(&there, lines, then);
        }
        answer.await.map_err(|_closed| ErrorCode::NotCoordinator)?
    })
    .await
}
