//! Routes StreamsGroupHeartbeat and StreamsGroupDescribe requests to their group.

use std::rc::Rc;
use std::time::Duration;

use metadata::Resource;
use metadata::config::group_key;
use protocol::ErrorCode;
use runtime::sync::OneReceiver;

use super::consumer::Refusal;
use super::home::{Home, Kind};
use super::migration;
use super::streams::{Beat, Described, Rules, Told};
use crate::coordinators::engine::at_home;
use crate::shard::{Shard, settings};

/// Hard limit on the number of members, because `group.streams.max.size` is unlimited by default.
const SIZE_MAX: usize = 10_000;

/// Handles a StreamsGroupHeartbeat request on the shard that owns the group.
pub(crate) async fn heartbeat(shard: &Rc<Shard>, group: &str, beat: Beat) -> Told {
    let id = group.to_owned();
    let told = at_home(shard, group, move |there, home: Rc<Home>| {
        // Submit outside the future, so that heartbeats are processed in arrival order.
        let asked = ask(&there, &home, &id, beat);
        async move {
            match asked {
                Ok(answer) => answer.await.map_err(|_closed| ErrorCode::NotCoordinator),
                Err(refusal) => Ok(Told::refused(refusal)),
            }
        }
    });
    told.await.unwrap_or_else(|code| Told::refused(code.into()))
}

fn ask(shard: &Shard, home: &Home, id: &str, beat: Beat) -> Result<OneReceiver<Told>, Refusal> {
    if beat.epoch == 0 {
        migration::make_streams(shard, home, id)?;
    }
    let lives = beat.epoch > 0;
    let (rules, image) = (rules(shard, id), shard.view.image());
    let (asker, answer) = home.await_streams();
    let asked = home.with_streams(shard, id, |streams, now, out| {
        streams.heartbeat(now, asker, beat, (rules, image.as_ref()), out);
    });
    asked.map_err(|code| Refusal {
        // The group was deleted while the member was disconnected. Kafka Streams rejoins on
        // `UnknownMemberId`, but treats other errors as fatal.
        code: if lives { ErrorCode::UnknownMemberId } else { code },
        message: "There is no such streams group.",
    })?;
    Ok(answer)
}

/// Returns the group's configuration: its overrides, or else the broker's defaults.
fn rules(shard: &Shard, group: &str) -> Rules {
    let image = shard.view.image();
    let layers = settings::layers(shard, &image);
    let own = image.configs(&Resource::Group(group.to_owned()));
    let number = |name: &str| -> u64 {
        let key = group_key(name).expect("a known group setting");
        // The values were validated when they were set.
        layers.group_value(own, key).0.trim().parse().unwrap_or_default()
    };
    let millis = |name: &str| Duration::from_millis(number(name));
    Rules {
        session: millis("streams.session.timeout.ms"),
        interval: millis("streams.heartbeat.interval.ms"),
        delay: millis("streams.initial.rebalance.delay.ms"),
        copies: usize::try_from(number("streams.num.standby.replicas")).unwrap_or(0),
        size_max: layers.number("group.streams.max.size").unwrap_or(SIZE_MAX).min(SIZE_MAX),
    }
}

/// Describes the state and members of a streams group.
///
/// # Errors
/// The group does not exist or has another type, or its group coordinator is not available on this
/// broker.
pub(crate) async fn describe(shard: &Rc<Shard>, group: &str) -> Result<Described, ErrorCode> {
    let id = group.to_owned();
    at_home(shard, group, move |_there, home: Rc<Home>| async move {
        match home.machine.groups.borrow().get(id.as_str()).map(|group| &group.kind) {
            Some(Kind::Streams(streams)) => Ok(streams.describe()),
            Some(Kind::Classic(_) | Kind::Consumer(_) | Kind::Share(_)) | None => {
                Err(ErrorCode::GroupIdNotFound)
            }
        }
    })
    .await
}
