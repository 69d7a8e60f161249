//! Converts groups between the classic, consumer and streams protocols, with or without members.

use std::rc::Rc;

use protocol::ErrorCode;
use protocol::kafka::group_log::GroupKey;

use super::classic::Classic;
use super::consumer::{Consumer, Refusal};
use super::find_or_make;
use super::home::Then;
use super::home::{Group, Home, Kind};
use super::streams::Streams;
use crate::coordinators::engine::writer::Records;
use crate::shard::Shard;

/// The directions in which a non-empty group may be converted (`group.consumer.migration.policy`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Migration {
    upgrade: bool,
    downgrade: bool,
}

impl Migration {
    /// Parses the value of `group.consumer.migration.policy`.
    pub(crate) fn new(policy: &str) -> Self {
        Self {
            upgrade: matches!(policy, "bidirectional" | "upgrade"),
            downgrade: matches!(policy, "bidirectional" | "downgrade"),
        }
    }
}

const FITS: &str = "IDs that were stored before fit a record";

const NO_UPGRADE: Refusal = Refusal {
    code: ErrorCode::GroupIdNotFound,
    message: "The group has members of the classic protocol.",
};

const NO_CONSUMERS: Refusal =
    Refusal { code: ErrorCode::GroupIdNotFound, message: "The group is of another kind." };

/// Ensures that `id` is a consumer group (KIP-848), creating it or upgrading a classic group with
/// its members.
///
/// # Errors
/// The group has another type, is full, has members that are not consumers, or the migration policy
/// forbids the upgrade.
pub(super) fn make_consumer(shard: &Shard, home: &Home, id: &str) -> Result<(), Refusal> {
    find_or_make(shard, home, id)?;
    let rules = Rc::clone(&home.machine.settings.consumer_rules);
    let mut told = Vec::new();
    let id: Rc<str> = Rc::from(id);
    {
        let mut groups = home.machine.groups.borrow_mut();
        let Some(group) = groups.get_mut(&id) else {
            return Err(ErrorCode::GroupIdNotFound.into());
        };
        let classic = match &mut group.kind {
            Kind::Classic(classic) => classic,
            Kind::Consumer(_) => return Ok(()),
            Kind::Share(_) | Kind::Streams(_) => return Err(NO_CONSUMERS),
        };
        let new = if classic.is_idle() {
            Consumer::new(Rc::clone(&id), rules, group.recorded, shard.now())
        } else {
            let moving = classic.moving().filter(|_| home.machine.settings.migration.upgrade);
            let moving = moving.ok_or(NO_UPGRADE)?;
            if moving.members.len() >= rules.size_max {
                return Err(ErrorCode::GroupMaxSizeReached.into());
            }
            let (image, members) = (shard.view.image(), moving.members.len());
            let id = Rc::clone(&id);
            let new = Consumer::of_classic(id, rules, moving, image.as_ref(), shard.now());
            let new = new.ok_or(NO_UPGRADE)?;
            classic.dissolve(&mut told);
            tracing::info!(members, "upgraded classic group to the consumer protocol");
            new
        };
        group.kind = Kind::Consumer(Box::new(new));
    }
    home.act(shard, &id, told);
    Ok(())
}

/// Ensures that `id` is a streams group. An empty classic or consumer group is converted, so that
/// an application keeps its committed offsets when it switches protocol.
///
/// # Errors
/// The group is a share group or has members of another protocol.
pub(super) fn make_streams(shard: &Shard, home: &Home, id: &str) -> Result<(), Refusal> {
    find_or_make(shard, home, id)?;
    let mut lines = Records::default();
    {
        let mut groups = home.machine.groups.borrow_mut();
        let Some(Group { kind, recorded, .. }) = groups.get_mut(id) else {
            return Err(ErrorCode::GroupIdNotFound.into());
        };
        match kind {
            Kind::Streams(_) => return Ok(()),
            Kind::Classic(classic) if classic.is_idle() => {
                if *recorded {
                    lines.tombstone(&GroupKey::Group { group: id }).expect(FITS);
                }
            }
            Kind::Consumer(consumer) if consumer.is_idle() => {
                consumer.take_back(&mut lines).expect(FITS);
            }
            Kind::Classic(_) | Kind::Consumer(_) | Kind::Share(_) => {
                return Err(Refusal {
                    code: ErrorCode::GroupIdNotFound,
                    message: "The group is not a streams group.",
                });
            }
        }
        *kind = Kind::Streams(Box::new(Streams::new(Rc::from(id), shard.now())));
    }
    take_back(shard, home, id, lines);
    Ok(())
}

/// Writes the tombstones for the old records of a group that has changed type.
fn take_back(shard: &Shard, home: &Home, id: &str, lines: Records) {
    if !lines.is_empty() {
        // The outcome can be ignored: if this write fails so do later ones, and later records take
        // precedence.
        let then = Then::Offsets { group: Rc::from(id), changes: Vec::new(), done: None };
        home.write(shard, lines, then);
    }
}

/// Ensures that the group, if it exists, can accept classic members. An empty consumer or streams
/// group is converted to a classic group; a non-empty consumer group accepts classic members as it
/// is.
///
/// # Errors
/// The group is a streams group with members or with a write in progress.
pub(super) fn make_classic(shard: &Shard, home: &Home, id: &str) -> Result<(), ErrorCode> {
    let mut lines = Records::default();
    {
        let mut groups = home.machine.groups.borrow_mut();
        let Some(Group { kind, .. }) = groups.get_mut(id) else { return Ok(()) };
        match kind {
            Kind::Consumer(consumer) if consumer.is_idle() => {
                consumer.take_back(&mut lines).expect(FITS);
            }
            Kind::Streams(streams) if streams.is_idle() => {
                streams.take_back(&mut lines).expect(FITS);
            }
            // The removal of the last member is still being written.
            Kind::Streams(streams) if streams.state() == "Empty" => {
                return Err(ErrorCode::CoordinatorLoadInProgress);
            }
            Kind::Streams(_) => return Err(ErrorCode::InconsistentGroupProtocol),
            Kind::Classic(_) | Kind::Consumer(_) | Kind::Share(_) => return Ok(()),
        }
        *kind = Kind::Classic(Box::new(Classic::new(
            Rc::clone(&home.machine.settings.rules),
            shard.now(),
        )));
    }
    take_back(shard, home, id, lines);
    Ok(())
}

/// Downgrades a consumer group to a classic group once only classic members remain.
pub(super) fn downgrade_if_due(shard: &Shard, home: &Home, id: &Rc<str>) {
    let mut lines = Records::default();
    let then = {
        let mut groups = home.machine.groups.borrow_mut();
        let Some(Group { kind, .. }) = groups.get_mut(id) else { return };
        let Kind::Consumer(consumer) = kind else { return };
        if !home.machine.settings.migration.downgrade
            || !consumer.is_ready_to_be_classic()
            || consumer.size() > home.machine.settings.rules.size_max
        {
            return;
        }
        let moving = consumer.moving(shard.view.image().as_ref());
        let members = moving.members.len();
        let rules = Rc::clone(&home.machine.settings.rules);
        let (classic, write, value) = Classic::of_moving(rules, moving, shard.now());
        let put = |into: &mut Vec<u8>| {
            into.extend_from_slice(&value);
            Ok(())
        };
        consumer.take_all_back(&mut lines).expect("IDs that were stored before fit a record");
        lines.add(&GroupKey::Group { group: id }, Some(put)).expect("a stored group ID fits a record");
        *kind = Kind::Classic(Box::new(classic));
        tracing::info!(members, "downgraded consumer group to the classic protocol");
        Then::Written { group: Rc::clone(id), write }
    };
    home.write(shard, lines, then);
    // A group that has been deleted needs no rebalance.
    let _gone = home.with_classic(shard, id, Classic::call_together);
}
