//! The broker's metrics and settings.

use inspect::diagnostics::{MetricsQuery, MetricsReport, SettingsQuery, SettingsReport};
use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::CommandError;
use openmetrics::Format;

use crate::server::admin::scrape;
use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;
use crate::shard::settings::layers;

pub(super) async fn metrics(
    request: &Request,
    authorizer: &Authorizer,
    _query: MetricsQuery,
) -> Result<MetricsReport, CommandError> {
    let text = scrape::run(&request.shard, Format::Text, authorizer).await.concat();
    Ok(MetricsReport { text })
}

pub(super) async fn settings(
    request: &Request,
    authorizer: &Authorizer,
    _query: SettingsQuery,
) -> Result<SettingsReport, CommandError> {
    authorizer.check(Operation::DescribeConfigs, ResourceType::Cluster, CLUSTER)?;
    let (shard, config) = (&request.shard, &request.shard.config);
    let listeners = config.listeners.iter().map(|it| (&it.name, it.address, &it.protocol));
    // Listed one by one, so that a secret that is added to the configuration is not included.
    let process = [
        ("dir", config.dir.display().to_string()),
        ("shards", config.shards.to_string()),
        ("storage-shards", config.storage_shards().to_string()),
        ("io", shard.world.io().map(|io| io.to_string()).unwrap_or_default()),
        ("memory-bytes", config.memory_bytes.to_string()),
        ("journal-bytes", config.journal_bytes.to_string()),
        ("scrub-interval", format!("{:?}", config.scrub_interval)),
        ("recorder", format!("{:?}", config.recorder)),
        ("coordinators", config.membership.coordinators.join(",")),
        ("listeners", format!("{:?}", Vec::from_iter(listeners))),
        ("authorization", config.authorization.is_some().to_string()),
        ("limits", format!("{:?}", config.limits)),
        ("tuning", format!("{:?}", config.tuning)),
    ];
    let kafka = layers(shard, &shard.view.image()).describe_broker();
    Ok(SettingsReport {
        process: process.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        kafka: kafka.into_iter().map(|it| (it.key.name.to_owned(), it.value)).collect(),
    })
}
