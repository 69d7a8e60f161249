//! Handles AlterConfigs, which replaces all configs of a resource, and IncrementalAlterConfigs
//! (KIP-339).

use std::collections::BTreeSet;

use metadata::config::{
    Change, ConfigKey, Kind, broker_key, canonical, check_broker_configs, check_broker_value,
    check_group_configs, check_topic_configs, group_key, list_items, topic_key,
};
use metadata::control::{AlterConfigs, ConfigOperation, ConfigTarget, OperationKind};
use metadata::image::{ConfigMap, Partition};
use metadata::record::{Record, Resource};
use metadata::topic_name;
use protocol::{BrokerId, ErrorCode};

use super::leader_and_isr::{MIN_IN_SYNC, UNCLEAN};
use super::{CommandError, Draft, Mode, count_occurrences};

fn invalid_request(message: impl Into<String>) -> CommandError {
    CommandError::new(ErrorCode::InvalidRequest, message)
}

fn invalid_config(message: impl Into<String>) -> CommandError {
    CommandError::new(ErrorCode::InvalidConfig, message)
}

impl Draft<'_> {
    pub(super) fn alter_configs(
        &mut self,
        resources: &[AlterConfigs],
        mode: Mode,
    ) -> Vec<Result<(), CommandError>> {
        let named = count_occurrences(resources.iter().map(|alter| &alter.target));
        let mut results = Vec::with_capacity(resources.len());
        for alter in resources {
            results.push(if named.get(&alter.target).is_some_and(|&times| times > 1) {
                Err(invalid_request("Each resource must appear at most once."))
            } else {
                self.alter(alter)
            });
        }
        if mode == Mode::Validate {
            self.records.clear();
        }
        results
    }

    fn alter(&mut self, alter: &AlterConfigs) -> Result<(), CommandError> {
        let resource = self.find_resource(&alter.target)?;
        check_operations(&alter.operations)?;
        let before = self.image.configs(&resource).cloned().unwrap_or_default();
        let mut after = if alter.replace { ConfigMap::new() } else { before.clone() };
        for operation in &alter.operations {
            change(&mut after, operation, &resource)?;
        }
        let overrides = self.override_mirror_configs(&resource, alter, &before, &mut after)?;
        self.check_outcome(&resource, &before, &after)?;
        self.check_min_isr_change(&resource, &before, &after)?;
        if let Resource::Broker(broker) = resource {
            self.check_cordons(broker, &before, &after)?;
        }
        self.alter_tiering(&resource, &before, &after)?;
        overrides.into_iter().for_each(|it| self.add_link_record(it));
        for (key, value) in &mut after {
            *value = canonical(key_of(&resource, key), value);
        }
        for key in before.keys().filter(|key| !after.contains_key(*key)) {
            self.add_record(Record::ConfigCleared { resource: resource.clone(), key: key.clone() });
        }
        for (key, value) in after.iter().filter(|(key, value)| before.get(*key) != Some(*value)) {
            self.add_record(Record::ConfigSet {
                resource: resource.clone(),
                key: key.clone(),
                value: value.clone(),
            });
        }
        if before.get(UNCLEAN) != after.get(UNCLEAN) {
            // Partitions without a leader may get one now.
            for policy in self.policies_of(&resource, |it| it.leader.is_none()) {
                self.update_partition(policy, |_| {});
            }
        }
        if before.get(MIN_IN_SYNC) != after.get(MIN_IN_SYNC) {
            // If the ISR now meets the minimum, records can commit without the eligible replicas,
            // so re-evaluate those partitions.
            let open = |it: &Partition| !it.eligible.is_empty() || !it.target.is_empty();
            for policy in self.policies_of(&resource, open) {
                self.update_partition(policy, |_| {});
            }
        }
        Ok(())
    }

    /// All leaders and the controller must use the same `min.insync.replicas`, so it can be neither
    /// set per broker nor removed cluster-wide.
    fn check_min_isr_change(
        &self,
        resource: &Resource,
        before: &ConfigMap,
        after: &ConfigMap,
    ) -> Result<(), CommandError> {
        match resource {
            Resource::Broker(_) if after.contains_key(MIN_IN_SYNC) => Err(invalid_config(format!(
                "Broker-level {MIN_IN_SYNC} cannot be altered while ELR is enabled."
            ))),
            Resource::BrokerDefault
                if before.contains_key(MIN_IN_SYNC) && !after.contains_key(MIN_IN_SYNC) =>
            {
                Err(invalid_config(format!(
                    "Cluster-level {MIN_IN_SYNC} cannot be removed while ELR is enabled."
                )))
            }
            Resource::Broker(_)
            | Resource::BrokerDefault
            | Resource::Topic(_)
            | Resource::Group(_)
            | Resource::ClientMetrics(_) => Ok(()),
        }
    }

    fn find_resource(&self, target: &ConfigTarget) -> Result<Resource, CommandError> {
        match target {
            ConfigTarget::Topic(name) if name.is_empty() => {
                Err(invalid_request("Default topic resources are not allowed."))
            }
            ConfigTarget::Topic(name) => {
                topic_name::check(name).map_err(|why| {
                    CommandError::new(ErrorCode::InvalidTopicException, why.to_string())
                })?;
                let topic = self.image.topic_id(name).ok_or_else(|| {
                    CommandError::new(
                        ErrorCode::UnknownTopicOrPartition,
                        format!("The topic '{name}' does not exist."),
                    )
                })?;
                Ok(Resource::Topic(topic))
            }
            ConfigTarget::Broker(name) if name.is_empty() => Ok(Resource::BrokerDefault),
            ConfigTarget::Broker(name) => {
                let id = name.parse().ok().and_then(BrokerId::new).ok_or_else(|| {
                    invalid_request(format!("Node id must be an integer, but it is: {name}"))
                })?;
                if self.image.broker(id).is_none() {
                    return Err(CommandError::new(
                        ErrorCode::BrokerIdNotRegistered,
                        format!("No broker with id {id} found."),
                    ));
                }
                Ok(Resource::Broker(id))
            }
            ConfigTarget::Group(name) if name.is_empty() => {
                Err(invalid_request("Default group resources are not allowed."))
            }
            ConfigTarget::Group(name) => Ok(Resource::Group(name.clone())),
            ConfigTarget::Other(kind, _) => Err(invalid_request(format!(
                "Unsupported resource type {kind}: only topics (2), brokers (4) and groups (32) have configs here."
            ))),
        }
    }

    fn check_outcome(
        &self,
        resource: &Resource,
        before: &ConfigMap,
        after: &ConfigMap,
    ) -> Result<(), CommandError> {
        if let Resource::Topic(_) = resource {
            // An unknown config that an older release accepted must not block other changes.
            let is_old = |name: &String| topic_key(name).is_none() && before.contains_key(name);
            let known = after.iter().filter(|(name, _)| !is_old(name));
            let known = known.map(|(name, value)| (name.clone(), value.clone())).collect();
            return check_topic_configs(&known).map_err(|why| invalid_config(why.to_string()));
        }
        if let Resource::Group(_) = resource {
            let layers = self.controller.layers(&self.image);
            return check_group_configs(after, &layers)
                .map_err(|why| invalid_config(why.to_string()));
        }
        let changed = after.iter().filter(|(key, value)| before.get(*key) != Some(*value));
        let (mut static_keys, mut per_broker_keys, mut per_listener_keys) =
            (Vec::new(), Vec::new(), Vec::new());
        for (key, _) in changed.clone() {
            match broker_key(key).map(|key| key.change) {
                Some(Change::PerBroker) if *resource == Resource::BrokerDefault => {
                    per_broker_keys.push(key.as_str());
                }
                Some(Change::Dynamic | Change::PerBroker) => {}
                Some(Change::PerListener) => per_listener_keys.push(key.as_str()),
                Some(Change::Static) | None => static_keys.push(key.as_str()),
            }
        }
        if !static_keys.is_empty() {
            let names = static_keys.join(", ");
            return Err(invalid_request(format!(
                "Cannot update these configs dynamically: [{names}]"
            )));
        }
        if !per_listener_keys.is_empty() {
            let names = per_listener_keys.join(", ");
            return Err(invalid_request(format!(
                "These security configs can be dynamically updated only per-listener using the listener prefix: [{names}]"
            )));
        }
        if !per_broker_keys.is_empty() {
            let names = per_broker_keys.join(", ");
            return Err(invalid_request(format!(
                "Cannot update these configs at default cluster level, broker id must be specified: [{names}]"
            )));
        }
        for (key, value) in changed {
            if key.starts_with("balancer.") && *resource != Resource::BrokerDefault {
                return Err(invalid_request(format!(
                    "{key} applies to the cluster, not to one broker."
                )));
            }
            check_broker_value(key, value).map_err(|why| invalid_request(why.to_string()))?;
        }
        check_broker_configs(after).map_err(|why| invalid_request(why.to_string()))
    }
}

/// Looks up the definition of a resource's config.
fn key_of(resource: &Resource, name: &str) -> Option<&'static ConfigKey> {
    match resource {
        Resource::Topic(_) => topic_key(name),
        Resource::Group(_) => group_key(name),
        Resource::Broker(_) | Resource::BrokerDefault | Resource::ClientMetrics(_) => {
            broker_key(name)
        }
    }
}

/// Rejects duplicate keys and null values.
fn check_operations(operations: &[ConfigOperation]) -> Result<(), CommandError> {
    let named = count_occurrences(operations.iter().map(|operation| operation.key.as_str()));
    if named.values().any(|&times| times > 1) {
        return Err(invalid_request("Error due to duplicate config keys"));
    }
    let nulls = operations
        .iter()
        .filter(|operation| operation.kind != OperationKind::Delete && operation.value.is_none());
    let nulls: Vec<_> = nulls.map(|operation| operation.key.as_str()).collect();
    if nulls.is_empty() {
        Ok(())
    } else {
        Err(invalid_request(format!("Null value not supported for : {}", nulls.join(","))))
    }
}

fn change(
    configs: &mut ConfigMap,
    operation: &ConfigOperation,
    resource: &Resource,
) -> Result<(), CommandError> {
    let key = &operation.key;
    let value = operation.value.as_deref().unwrap_or_default();
    match operation.kind {
        OperationKind::Set => {
            configs.insert(key.clone(), value.to_owned());
        }
        OperationKind::Delete => {
            configs.remove(key);
        }
        OperationKind::Append | OperationKind::Subtract => {
            let known = key_of(resource, key);
            if known.is_none_or(|known| known.kind != Kind::List) {
                return Err(invalid_config(format!(
                    "Can't {} to key {key} because its type is not LIST.",
                    operation.kind.name()
                )));
            }
            let current = configs.get(key).map(String::as_str);
            let current =
                current.or_else(|| known.and_then(|known| known.default)).unwrap_or_default();
            let mut items: Vec<&str> = list_items(current).collect();
            if operation.kind == OperationKind::Append {
                let mut present: BTreeSet<&str> = items.iter().copied().collect();
                items.extend(list_items(value).filter(|item| present.insert(item)));
            } else {
                let removed: BTreeSet<&str> = list_items(value).collect();
                items.retain(|item| !removed.contains(item));
            }
            let joined = items.join(",");
            configs.insert(key.clone(), joined);
        }
    }
    Ok(())
}
