//! Cluster-wide feature levels and their updates (UpdateFeatures, KIP-584).

use std::collections::BTreeMap;

use metadata::control::{FEATURES, FeatureUpdate, UpgradeType};
use protocol::ErrorCode;
use protocol::formats::FORMATS;

use super::{CommandError, Draft, Mode};

impl Draft<'_> {
    /// Applies all updates or none. If a feature is listed twice, the last entry wins.
    pub(super) fn update_features(
        &mut self,
        updates: &[FeatureUpdate],
        mode: Mode,
    ) -> Result<(), CommandError> {
        let by_name: BTreeMap<&str, &FeatureUpdate> =
            updates.iter().map(|update| (update.name.as_str(), update)).collect();
        for (name, update) in &by_name {
            self.check_update(update).map_err(|reason| {
                let message = format!(
                    "The update failed for all features since the following feature had an error: \
                     Invalid update version {} for feature {name}. {reason}",
                    update.level
                );
                CommandError::new(ErrorCode::InvalidUpdateVersion, message)
            })?;
        }
        if mode == Mode::Apply {
            for (name, update) in by_name {
                self.set_feature(name, update.level);
            }
        }
        Ok(())
    }

    fn check_update(&self, update: &FeatureUpdate) -> Result<(), String> {
        let FeatureUpdate { name, level, kind } = update;
        let now = self.level(name);
        let controller = || format!("Local controller {}", self.controller.id);
        if *kind == UpgradeType::Unknown {
            return Err("The controller does not support the given upgrade type.".to_owned());
        }
        if *level < 0 {
            return Err("A feature version cannot be less than 0.".to_owned());
        }
        let Some((_, levels)) = FEATURES.iter().find(|(known, _)| known == name) else {
            return Err(if *level == 0 {
                format!("Feature {name} not found.")
            } else {
                format!("{} does not support this feature.", controller())
            });
        };
        if !levels.contains(level) {
            let (first, last) = (levels.start(), levels.end());
            return Err(format!("{} only supports versions {first}-{last}", controller()));
        }
        if name == FORMATS && *level < now {
            return Err(
                "The format level cannot be downgraded: nodes have written data that an older release cannot read."
                    .to_owned(),
            );
        }
        if *level < now && *kind == UpgradeType::Upgrade {
            return Err("Can't downgrade the version of this feature without setting the upgrade \
                        type to either safe or unsafe downgrade."
                .to_owned());
        }
        if *level > now && *kind != UpgradeType::Upgrade {
            return Err("Can't downgrade to a newer version.".to_owned());
        }
        Ok(())
    }
}
