//! How a group goes from one protocol to the other, with its members or without.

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

/// Which ways groups may go while they have members (`group.consumer.migration.policy`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Migration {
    upgrade: bool,
    downgrade: bool,
}

impl Migration {
    /// What a setting says.
    pub(crate) fn new(policy: &str) -> Self {
        Self {
            upgrade: matches!(policy, "bidirectional" | "upgrade"),
            downgrade: matches!(policy, "bidirectional" | "downgrade"),
        }
    }
}

const FITS: &str = "ids that a record carried";

const NO_UPGRADE: Refusal = Refusal {
    code: ErrorCode::GroupIdNotFound,
    message: "The group has members of the classic protocol.",
};

const NO_CONSUMERS: Refusal =
    Refusal { code: ErrorCode::GroupIdNotFound, message: "The group is of another kind." };

/// Makes sure that there is a KIP-848 group of this name. A classic one of consumers becomes one, with its members.
///
/// # Errors
/// Its members are not consumers, are too many, or may not change over.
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
            tracing::info!(members, "a group goes over to the consumer protocol");
            new
        };
        group.kind = Kind::Consumer(Box::new(new));
    }
    home.act(shard, &id, told);
    Ok(())
}

/// Makes sure that there is a group of Kafka Streams of this name. One of consumers becomes one if it has no members: so an
/// application can change over from the classic protocol, and keeps how far it has read.
///
/// # Errors
/// It has members of another kind.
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

/// Takes back what is written of a group that has become one of another kind.
fn take_back(shard: &Shard, home: &Home, id: &str, lines: Records) {
    if !lines.is_empty() {
        // If this is not written, neither is what follows; and what follows counts for more, being later.
        let then = Then::Offsets { group: Rc::from(id), changes: Vec::new(), done: None };
        home.write(shard, lines, then);
    }
}

/// Makes sure that a group, if it is there, can take members of the classic protocol. One of KIP-848 or of Kafka Streams without
/// members becomes a classic one; one of KIP-848 that has members takes those of the classic protocol in.
///
/// # Errors
/// It has members of Kafka Streams' protocol.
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
            // That the last member has gone is being written.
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

/// A KIP-848 group whose last member of the new protocol has gone becomes a classic one with those who are left.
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
        consumer.take_all_back(&mut lines).expect("ids that a record carried");
        lines.add(&GroupKey::Group { group: id }, Some(put)).expect("an id that a record carried");
        *kind = Kind::Classic(Box::new(classic));
        tracing::info!(members, "a group goes back to the classic protocol");
        Then::Written { group: Rc::clone(id), write }
    };
    home.write(shard, lines, then);
    // A group that is gone meanwhile has nobody to call.
    let _gone = home.with_classic(shard, id, Classic::call_together);
}
