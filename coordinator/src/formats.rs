//! Who keeps the cluster's formats at their level: a later one is allowed only when every member knows it.

use metadata::Image;
use metadata::control::{Command, FeatureUpdate, Refusal};
use protocol::{ErrorCode, formats};

use crate::controller::Controller;

/// The level to which a request would raise the cluster's formats, if it would.
pub(crate) fn raised_formats(command: &Command, image: &Image) -> Option<i16> {
    let Command::UpdateFeatures(updates, _) = command else { return None };
    let named = |update: &&FeatureUpdate| update.name == formats::FORMATS;
    let level = updates.iter().rfind(named)?.level;
    (level > image.formats()).then_some(level)
}

impl Controller {
    /// Why the cluster's formats cannot rise to `level` now: a member does not know it, or does not say.
    pub(crate) fn refuse_formats(&self, level: i16, image: &Image) -> Option<Refusal> {
        let (node, mut hindered) = (&self.node, Vec::new());
        let mut look = |what: String, known: Option<i16>| match known {
            None => hindered.push(format!("{what} does not answer")),
            Some(known) if known < level => {
                hindered.push(format!("{what} knows level {known}"));
            }
            Some(_) => {}
        };
        let own = node.consensus.borrow().disk();
        for (disk, member) in &node.state.borrow().members.known {
            if *disk != own {
                let known = node.links.peer(*disk).map(|peer| peer.formats_known());
                look(format!("coordinator {}", member.id), known);
            }
        }
        let (now, sessions) = (node.world.now(), self.sessions.borrow());
        for broker in image.brokers() {
            let session = sessions.get(&broker.broker).filter(|it| it.until > now);
            look(format!("broker {}", broker.broker), session.map(|it| it.formats_known));
        }
        (!hindered.is_empty()).then(|| Refusal {
            code: ErrorCode::InvalidUpdateVersion,
            message: format!(
                "{}: every member must first run a release that knows level {level}",
                hindered.join(", ")
            ),
        })
    }
}
