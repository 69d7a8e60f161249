//! Reports the retention defaults on which the brokers' configuration files disagree.

use super::{ClusterHealth, Severity};

impl ClusterHealth {
    /// Adds a notice for each mismatch. A warning would hold up the rolling restart that ends it.
    pub(super) fn check_retention(&mut self, mismatches: &[(String, Vec<i32>)]) {
        for (name, brokers) in mismatches {
            let brokers = Vec::from_iter(brokers.iter().map(i32::to_string)).join(", ");
            let message = format!(
                "the brokers' files have different defaults for {name}, so all brokers delete only \
                 what every file allows; this overrides the files of brokers: {brokers}"
            );
            let remedy = "give all brokers the same [defaults] and restart the changed ones; a \
                          broker that is down counts until it is decommissioned";
            self.add(Severity::Notice, "retention_mismatch", message, remedy);
        }
    }
}
