//! Guards the cluster's format level, which may be raised only when every node supports the new
//! level.

use metadata::Image;
use metadata::control::{Command, CommandError, FeatureUpdate};
use protocol::{ErrorCode, formats};

use crate::controller::Controller;

/// The level to which `command` would raise the cluster's format level, if it does.
pub(crate) fn raised_formats(command: &Command, image: &Image) -> Option<i16> {
    let Command::UpdateFeatures(updates, _) = command else { return None };
    let named = |update: &&FeatureUpdate| update.name == formats::FORMATS;
    let level = updates.iter().rfind(named)?.level;
    (level > image.formats()).then_some(level)
}

impl Controller {
    /// Returns an error if the format level cannot be raised to `level`, because a node does not
    /// support it or is unreachable.
    pub(crate) fn check_format_upgrade(&self, level: i16, image: &Image) -> Option<CommandError> {
        let (node, mut blockers) = (&self.node, Vec::new());
        let mut check = |what: String, known: Option<i16>| match known {
            None => blockers.push(format!("{what} does not respond")),
            Some(known) if known < level => {
                blockers.push(format!("{what} supports only level {known}"));
            }
            Some(_) => {}
        };
        let own = node.consensus.borrow().disk();
        for (disk, member) in &node.state.borrow().members.known {
            if *disk != own {
                let known = node.links.peer(*disk).map(|peer| peer.formats_known());
                check(format!("coordinator {}", member.id), known);
            }
        }
        let (now, sessions) = (node.world.now(), self.sessions.borrow());
        for broker in image.brokers() {
            let session = sessions.get(&broker.broker).filter(|it| it.expires_at > now);
            check(format!("broker {}", broker.broker), session.map(|it| it.formats_known));
        }
        (!blockers.is_empty()).then(|| CommandError {
            code: ErrorCode::InvalidUpdateVersion,
            message: format!(
                "{}: every node must first run a release that supports level {level}",
                blockers.join(", ")
            ),
        })
    }
}
