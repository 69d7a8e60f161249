//! Administrative operations: listing, describing and deleting groups.

use std::rc::Rc;

use protocol::ErrorCode;
use runtime::sync::oneshot;

use super::classic::Described;
use super::consumer;
use super::home::{Home, Kind};
use super::{expire, share_members};
use crate::coordinators::engine::{at_all_homes, at_home};
use crate::coordinators::shares;
use crate::shard::Shard;

/// One entry of a ListGroups response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) id: String,
    pub(crate) protocol_type: String,
    pub(crate) state: &'static str,
    pub(crate) kind: &'static str,
}

/// A classic group as reported by DescribeGroups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) state: &'static str,
    pub(crate) protocol_type: String,
    pub(crate) protocol: String,
    pub(crate) members: Vec<Described>,
}

/// Lists all groups that this broker coordinates.
///
/// # Errors
/// A partition of `__consumer_offsets` is still loading or was closed.
pub(crate) async fn list(shard: &Rc<Shard>) -> Result<Vec<Listed>, ErrorCode> {
    let lists = at_all_homes(shard, |home: &Home| {
        let groups = home.machine.groups.borrow();
        let one = |(id, group): (&Rc<str>, &super::Group)| {
            let id = id.as_ref().to_owned();
            match &group.kind {
                Kind::Classic(classic) => Listed {
                    id,
                    protocol_type: classic.protocol_type().unwrap_or_default().to_owned(),
                    state: classic.state().name(),
                    kind: "classic",
                },
                Kind::Consumer(consumer) => Listed {
                    id,
                    protocol_type: "consumer".to_owned(),
                    state: consumer.state().name(),
                    kind: "consumer",
                },
                Kind::Share(share) => Listed {
                    id,
                    protocol_type: "share".to_owned(),
                    state: share.state(),
                    kind: "share",
                },
                Kind::Streams(streams) => Listed {
                    id,
                    protocol_type: "streams".to_owned(),
                    state: streams.state(),
                    kind: "streams",
                },
            }
        };
        groups.iter().map(one).collect::<Vec<_>>()
    });
    Ok(lists.await?.into_iter().flatten().collect())
}

/// Describes the state and members of a consumer group (KIP-848).
///
/// # Errors
/// The group does not exist or has another type, or its group coordinator is not available on this
/// broker.
pub(crate) async fn describe_consumer(
    shard: &Rc<Shard>,
    group: &str,
) -> Result<consumer::Described, ErrorCode> {
    let id = group.to_owned();
    at_home(shard, group, move |_there, home: Rc<Home>| async move {
        match home.machine.groups.borrow().get(id.as_str()).map(|group| &group.kind) {
            Some(Kind::Consumer(consumer)) => Ok(consumer.describe()),
            Some(Kind::Classic(_) | Kind::Share(_) | Kind::Streams(_)) | None => {
                Err(ErrorCode::GroupIdNotFound)
            }
        }
    })
    .await
}

/// Describes the state and members of a classic group.
///
/// # Errors
/// The group does not exist or has another type, or its group coordinator is not available on this
/// broker.
pub(crate) async fn describe(shard: &Rc<Shard>, group: &str) -> Result<Seen, ErrorCode> {
    let id = group.to_owned();
    at_home(shard, group, move |_there, home: Rc<Home>| async move {
        let groups = home.machine.groups.borrow();
        let group = groups.get(id.as_str()).ok_or(ErrorCode::GroupIdNotFound)?;
        let Kind::Classic(classic) = &group.kind else {
            return Err(ErrorCode::GroupIdNotFound);
        };
        Ok(Seen {
            state: classic.state().name(),
            protocol_type: classic.protocol_type().unwrap_or_default().to_owned(),
            protocol: classic.stable_protocol().unwrap_or_default().to_owned(),
            members: classic.describe(),
        })
    })
    .await
}

/// Deletes an empty group. Returns once the tombstones are committed.
///
/// # Errors
/// The group does not exist or has members, or its group coordinator is not available on this
/// broker.
pub(crate) async fn delete(shard: &Rc<Shard>, group: &str) -> Result<(), ErrorCode> {
    if let Ok(share) = share_members::describe(shard, group).await {
        if !share.members.is_empty() {
            return Err(ErrorCode::NonEmptyGroup);
        }
        shares::forget(shard, group, &share.places).await?;
    }
    let id: String = group.to_owned();
    at_home(shard, group, move |there, home: Rc<Home>| async move {
        let idle = {
            let groups = home.machine.groups.borrow();
            let group = groups.get(id.as_str()).ok_or(ErrorCode::GroupIdNotFound)?;
            group.kind.is_idle()
        };
        if !idle {
            return Err(ErrorCode::NonEmptyGroup);
        }
        let (done, answer) = oneshot();
        expire::remove(&home, &there, &Rc::from(id), Some(done));
        answer.await.map_err(|_closed| ErrorCode::NotCoordinator)?
    })
    .await
}
