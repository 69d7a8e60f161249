//! Throttles replication during a reassignment, using Kafka's throttle settings (KIP-73).

use std::collections::{BTreeMap, BTreeSet};

use client::{Admin, ClientError, ConfigChange, PlannedMove};

const RATES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
const REPLICAS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

/// The topics and brokers that a replication throttle covers.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ThrottleScope {
    /// Per topic, the throttled leader and follower replicas, each as `partition:broker`.
    topics: BTreeMap<String, [BTreeSet<String>; 2]>,
    brokers: BTreeSet<i32>,
}

impl ThrottleScope {
    /// Returns the replicas and brokers that send or receive data for `moves`.
    pub(crate) fn for_moves(moves: &[PlannedMove]) -> Self {
        let mut all = Self::default();
        for PlannedMove { current, to } in moves {
            let (partition, from) = (&current.partition, &current.replicas);
            let to = to.iter().filter(|broker| !from.contains(broker));
            let [sending, receiving] = all.topics.entry(partition.0.clone()).or_default();
            let name = |broker: &i32| format!("{}:{broker}", partition.1);
            sending.extend(from.iter().map(name));
            receiving.extend(to.clone().map(name));
            all.brokers.extend(from.iter().chain(to));
        }
        all
    }

    /// Returns all topics and brokers of the cluster, including brokers that are down.
    pub(crate) async fn everything(admin: &Admin) -> Result<Self, ClientError> {
        let topics = admin.list_topics().await?.into_iter().map(|it| (it.name, Default::default()));
        let brokers = admin.cluster_report().await?.brokers.into_iter().map(|it| it.id);
        Ok(Self { topics: topics.collect(), brokers: brokers.collect() })
    }

    /// Limits replication to `rate` bytes per second, into and out of each broker.
    pub(crate) async fn apply(&self, admin: &Admin, rate: u64) -> Result<(), ClientError> {
        let rates = RATES.map(|name| ConfigChange::Set(name.to_owned(), rate.to_string()));
        for broker in &self.brokers {
            admin.alter_cluster_configs(Some(*broker), &rates).await?;
        }
        for (topic, replicas) in &self.topics {
            let changes: Vec<ConfigChange> = REPLICAS
                .iter()
                .zip(replicas)
                .map(|(name, replicas)| ConfigChange::Set((*name).to_owned(), list(replicas)))
                .collect();
            admin.alter_configs(topic, &changes).await?;
        }
        Ok(())
    }

    /// Removes the throttle settings from the topics and brokers.
    pub(crate) async fn remove(&self, admin: &Admin) -> Result<(), ClientError> {
        for topic in self.topics.keys() {
            let changes = REPLICAS.map(|name| ConfigChange::Reset(name.to_owned()));
            match admin.alter_configs(topic, &changes).await {
                // The topic may have been deleted during the reassignment.
                Ok(()) | Err(ClientError::NoSuchTopic(_)) => {}
                Err(error) => return Err(error),
            }
        }
        for broker in &self.brokers {
            let changes = RATES.map(|name| ConfigChange::Reset(name.to_owned()));
            admin.alter_cluster_configs(Some(*broker), &changes).await?;
        }
        Ok(())
    }
}

/// Formats the value of a throttled replicas config. A config value has at most 32,767 bytes, so a
/// longer list becomes `*`, which throttles all replicas.
fn list(replicas: &BTreeSet<String>) -> String {
    let list = replicas.iter().map(String::as_str).collect::<Vec<_>>().join(",");
    if i16::try_from(list.len()).is_ok() { list } else { "*".to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_replicas_are_throttled_as_leaders_and_new_ones_as_followers() {
        let partition = ("orders".to_owned(), 3);
        let current = client::ReplicaAssignment { partition, replicas: vec![1, 2], bytes: 7 };
        let throttled = ThrottleScope::for_moves(&[PlannedMove { current, to: vec![2, 4] }]);
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let replicas = [names(&["3:1", "3:2"]), names(&["3:4"])];
        assert_eq!(throttled.topics, [("orders".to_owned(), replicas)].into());
        assert_eq!(throttled.brokers, [1, 2, 4].into());
    }

    #[test]
    fn list_that_is_too_long_for_a_config_value_covers_all_replicas() {
        let replicas = |count| (0..count).map(|partition| format!("{partition}:1")).collect();
        assert_eq!(list(&replicas(2)), "0:1,1:1");
        assert_eq!(list(&replicas(10_000)), "*");
    }
}
