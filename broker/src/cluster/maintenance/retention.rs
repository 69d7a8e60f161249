//! Stores the retention defaults of this broker's configuration file in the metadata.

use std::rc::Rc;

use metadata::config::{retention_defaults, retention_mismatches};
use metadata::control::Command;
use protocol::formats;

use super::SETTINGS_INTERVAL;
use crate::shard::Shard;

/// Sends the defaults to the controller unless the metadata has them.
pub(super) async fn report(shard: &Rc<Shard>) {
    let (image, broker) = (shard.view.image(), shard.node.broker_id);
    let defaults = retention_defaults(&shard.config.kafka_settings);
    if image.formats() >= formats::RETENTION_DEFAULTS
        && image.retention_defaults().get(&broker) != Some(&defaults)
        && let Err(error) = shard.decide(Command::ReportRetention(broker, defaults)).await
    {
        tracing::warn!(%error, "the retention defaults were not reported; retrying");
    }
}

/// Repeats [`report`], and warns when another broker's file overrides a default of this one.
pub(super) async fn maintain(shard: Rc<Shard>) {
    let mut logged = Vec::new();
    while !shard.is_stopping() {
        let mismatches = retention_mismatches(&shard.view.image()).into_iter();
        let own = mismatches.filter(|(_, brokers)| brokers.contains(&shard.node.broker_id));
        let names = Vec::from_iter(own.map(|(name, _)| name));
        for name in names.iter().filter(|it| !logged.contains(*it)) {
            tracing::warn!(
                name,
                "another broker's file has a default that keeps more data, so that one applies"
            );
        }
        logged = names;
        shard.world.sleep(SETTINGS_INTERVAL).await;
        report(&shard).await;
    }
}
