//! Throttles replication during a reassignment, using Kafka's throttle settings (KIP-73).

use std::collections::{BTreeMap, BTreeSet};

use client::{Admin, ClientError, ConfigChange, ConfigEntry, ConfigSource, PlannedMove};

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

    /// Limits replication to `rate` bytes per second, into and out of each broker. Replicas that
    /// are throttled already stay so.
    pub(crate) async fn apply(
        self,
        admin: &Admin,
        rate: u64,
    ) -> Result<AppliedThrottle, ClientError> {
        let (mut previous_rates, mut previous_lists) = (BTreeMap::new(), BTreeMap::new());
        let rates = RATES.map(|name| ConfigChange::Set(name.to_owned(), rate.to_string()));
        for &broker in &self.brokers {
            // A broker that is down cannot be described, but its replicas can be moved.
            let entries = admin.describe_cluster_configs(Some(broker)).await.unwrap_or_default();
            previous_rates.insert(broker, own_values(&entries, RATES, ConfigSource::Broker));
            admin.alter_cluster_configs(Some(broker), &rates).await?;
        }
        for (topic, replicas) in &self.topics {
            let previous = lists_of(admin, topic).await?;
            let changes = [0, 1].map(|at| {
                let all = items(previous[at].as_deref()).into_iter().chain(replicas[at].clone());
                ConfigChange::Set(REPLICAS[at].to_owned(), list(&all.collect()))
            });
            admin.alter_configs(topic, &changes).await?;
            previous_lists.insert(topic.clone(), previous);
        }
        Ok(AppliedThrottle { scope: self, previous_rates, previous_lists })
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

/// The leader's and the follower's value of a throttle config; `None` if it is not set.
type Values = [Option<String>; 2];

/// A throttle that is in effect, and the configs that it has replaced.
pub(crate) struct AppliedThrottle {
    scope: ThrottleScope,
    previous_rates: BTreeMap<i32, Values>,
    previous_lists: BTreeMap<String, Values>,
}

impl AppliedThrottle {
    /// Removes this throttle, but no other. Returns false if its rate stays in effect, because
    /// another reassignment is throttled.
    pub(crate) async fn undo(&self, admin: &Admin) -> Result<bool, ClientError> {
        for ((topic, own), previous) in self.scope.topics.iter().zip(self.previous_lists.values()) {
            let current = lists_of(admin, topic).await?;
            let changes = [0, 1].map(|at| {
                let left = without(current[at].as_deref(), &own[at], previous[at].as_deref());
                change(REPLICAS[at], left)
            });
            match admin.alter_configs(topic, &changes).await {
                // The topic may have been deleted during the reassignment.
                Ok(()) | Err(ClientError::NoSuchTopic(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let is_needed = is_any_move_throttled(admin).await?;
        let mut is_undone = true;
        for (broker, previous) in &self.previous_rates {
            let is_kept = |at: &usize| is_needed && previous[*at].is_none();
            let restored = (0..2).filter(|at| !is_kept(at));
            let changes =
                Vec::from_iter(restored.map(|at| change(RATES[at], previous[at].clone())));
            is_undone &= changes.len() == RATES.len();
            admin.alter_cluster_configs(Some(*broker), &changes).await?;
        }
        Ok(is_undone)
    }
}

async fn is_any_move_throttled(admin: &Admin) -> Result<bool, ClientError> {
    let moves = admin.list_reassignments().await?;
    for topic in BTreeSet::from_iter(moves.iter().map(|it| &it.partition.0)) {
        if lists_of(admin, topic).await?.iter().flatten().any(|it| !it.is_empty()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The throttled replicas of a topic, or none if the topic has been deleted.
async fn lists_of(admin: &Admin, topic: &str) -> Result<Values, ClientError> {
    match admin.describe_configs(topic).await {
        Err(ClientError::NoSuchTopic(_)) => Ok(Values::default()),
        entries => Ok(own_values(&entries?, REPLICAS, ConfigSource::Topic)),
    }
}

fn own_values(entries: &[ConfigEntry], names: [&str; 2], source: ConfigSource) -> Values {
    names
        .map(|name| entries.iter().find(|it| it.name == name && it.source == source)?.value.clone())
}

fn change(name: &str, value: Option<String>) -> ConfigChange {
    match value {
        Some(value) => ConfigChange::Set(name.to_owned(), value),
        None => ConfigChange::Reset(name.to_owned()),
    }
}

fn items(list: Option<&str>) -> BTreeSet<String> {
    let items = list.unwrap_or_default().split(',').map(str::trim);
    items.filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

/// Removes from the `current` list those of the `own` replicas that the `previous` one lacked.
fn without(
    current: Option<&str>,
    own: &BTreeSet<String>,
    previous: Option<&str>,
) -> Option<String> {
    if current == Some("*") {
        return previous.map(str::to_owned);
    }
    let left = &items(current) - &(own - &items(previous));
    (!left.is_empty()).then(|| list(&left))
}

/// Formats the value of a throttled replicas config. A config value has at most 32,767 bytes, so a
/// longer list becomes `*`, which throttles all replicas.
fn list(replicas: &BTreeSet<String>) -> String {
    let list = replicas.iter().map(String::as_str).collect::<Vec<_>>().join(",");
    let is_all = replicas.contains("*") || i16::try_from(list.len()).is_err();
    if is_all { "*".to_owned() } else { list }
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
        assert_eq!(list(&items(Some("*,0:1"))), "*");
    }

    #[test]
    fn only_the_added_replicas_are_removed_from_a_list() {
        let own = items(Some("0:1,0:2"));
        let left = |current, previous| without(Some(current), &own, previous);
        assert_eq!(left("0:1,0:2", None), None);
        assert_eq!(left("0:1,0:2,5:1", Some("0:1")).as_deref(), Some("0:1,5:1"));
        assert_eq!(left("*", Some("*")).as_deref(), Some("*"));
        assert_eq!(left("*", None), None);
    }
}
