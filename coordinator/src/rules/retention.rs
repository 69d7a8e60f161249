//! Stores the retention defaults of the brokers' configuration files.

use metadata::config::RETENTION_DEFAULTS;
use metadata::image::ConfigMap;
use metadata::record::Record;
use protocol::{BrokerId, formats};

use super::Draft;

/// More than any number or list of cleanup policies needs.
const VALUE_BYTES_MAX: usize = 64;

impl Draft<'_> {
    /// Replaces the defaults of a registered broker, unless they are malformed.
    pub(super) fn set_retention_defaults(&mut self, broker: BrokerId, defaults: ConfigMap) {
        let is_valid = defaults.iter().all(|(name, value)| {
            RETENTION_DEFAULTS.contains(&name.as_str()) && value.len() <= VALUE_BYTES_MAX
        });
        if is_valid
            && self.image.formats() >= formats::RETENTION_DEFAULTS
            && self.image.broker(broker).is_some()
            && self.image.retention_defaults().get(&broker) != Some(&defaults)
        {
            self.add_record(Record::RetentionDefaults { broker, defaults });
        }
    }
}
