//! Client quotas (KIP-13, KIP-546) and their precedence rules.

use std::collections::BTreeMap;
use std::net::IpAddr;

mod fields;

/// The entity that a quota applies to. At least one component is set, and `ip` is never combined
/// with the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuotaEntity {
    /// The user, by the name in its principal.
    pub user: Option<EntityName>,
    /// The client id.
    pub client_id: Option<EntityName>,
    /// The client's IP address.
    pub ip: Option<EntityName>,
}

/// The name in one component of a quota entity.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EntityName {
    /// The default, which applies to every name without its own entry.
    Default,
    /// A specific name.
    Exactly(String),
}

/// Kafka's entity type for users.
pub const USER: &str = "user";
/// Kafka's entity type for client ids.
pub const CLIENT_ID: &str = "client-id";
/// Kafka's entity type for IP addresses.
pub const IP: &str = "ip";

impl QuotaEntity {
    /// Returns the component for an entity type, or `None` if the type is unknown.
    pub fn component_mut(&mut self, kind: &str) -> Option<&mut Option<EntityName>> {
        match kind {
            USER => Some(&mut self.user),
            CLIENT_ID => Some(&mut self.client_id),
            IP => Some(&mut self.ip),
            _ => None,
        }
    }

    /// Iterates over the components that are set, each with its entity type.
    pub fn names(&self) -> impl Iterator<Item = (&'static str, &EntityName)> {
        let all = [(USER, &self.user), (CLIENT_ID, &self.client_id), (IP, &self.ip)];
        all.into_iter().filter_map(|(kind, named)| Some((kind, named.as_ref()?)))
    }
}

impl EntityName {
    /// Returns the name, or `None` for the default.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Default => None,
            Self::Exactly(name) => Some(name),
        }
    }
}

/// The type of a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaKey {
    /// Produce request bytes per second.
    ProducerByteRate,
    /// Fetch response bytes per second.
    ConsumerByteRate,
    /// Request processing time, as a percentage of one core.
    RequestPercentage,
    /// Partitions created or deleted per second.
    ControllerMutationRate,
    /// New connections per second.
    ConnectionCreationRate,
}

impl QuotaKey {
    /// All quota types.
    pub const ALL: [Self; 5] = [
        Self::ProducerByteRate,
        Self::ConsumerByteRate,
        Self::RequestPercentage,
        Self::ControllerMutationRate,
        Self::ConnectionCreationRate,
    ];

    /// Returns Kafka's name for the quota.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ProducerByteRate => "producer_byte_rate",
            Self::ConsumerByteRate => "consumer_byte_rate",
            Self::RequestPercentage => "request_percentage",
            Self::ControllerMutationRate => "controller_mutation_rate",
            Self::ConnectionCreationRate => "connection_creation_rate",
        }
    }

    /// Looks up a quota type by its Kafka name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|key| key.name() == name)
    }

    /// Whether the quota applies to IP addresses instead of users and client ids.
    pub const fn is_for_addresses(self) -> bool {
        matches!(self, Self::ConnectionCreationRate)
    }

    /// For integer quotas, returns the maximum value and Kafka's name for the type.
    pub const fn integer_limit(self) -> Option<(f64, &'static str)> {
        match self {
            Self::ProducerByteRate | Self::ConsumerByteRate => Some((i64::MAX as f64, "a LONG")),
            Self::ConnectionCreationRate => Some((i32::MAX as f64, "an INT")),
            Self::RequestPercentage | Self::ControllerMutationRate => None,
        }
    }
}

/// A quota value: an `f64` that is compared by its bits, so that each value has one encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Amount(u64);

impl Amount {
    /// Wraps a quota value.
    pub const fn new(value: f64) -> Self {
        Self(value.to_bits())
    }

    /// Returns the quota value.
    pub const fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

/// One entity's quota values, by quota type.
pub type Values = BTreeMap<QuotaKey, Amount>;

/// All quotas of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quotas(BTreeMap<QuotaEntity, Values>);

impl Quotas {
    /// Returns the number of entities with quotas.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether no quotas are set.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the entities and their quotas in a deterministic order.
    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, &Values)> {
        self.0.iter()
    }

    /// Returns the quotas set for exactly this entity, without applying defaults.
    pub fn of(&self, entity: &QuotaEntity) -> Option<&Values> {
        self.0.get(entity)
    }

    /// Returns one quota set for exactly this entity.
    pub fn get(&self, entity: &QuotaEntity, key: QuotaKey) -> Option<Amount> {
        self.of(entity)?.get(&key).copied()
    }

    /// Sets a quota, or removes it if `value` is `None`.
    pub fn set(&mut self, entity: &QuotaEntity, key: QuotaKey, value: Option<Amount>) {
        if let Some(value) = value {
            self.0.entry(entity.clone()).or_default().insert(key, value);
            return;
        }
        let Some(values) = self.0.get_mut(entity) else { return };
        values.remove(&key);
        if values.is_empty() {
            self.0.remove(entity);
        }
    }

    /// Returns the quota that applies to a user and client id, and the entity that shares it: the
    /// matching entry, with defaults replaced by the actual names.
    ///
    /// The order of precedence is: (user, client), (user, default client), user, (default user,
    /// client), (default user, default client), default user, client, default client.
    pub fn for_client(
        &self,
        key: QuotaKey,
        user: &str,
        client_id: &str,
    ) -> Option<(QuotaEntity, Amount)> {
        if self.0.is_empty() {
            return None;
        }
        let exactly = |name: &str| Some(EntityName::Exactly(name.to_owned()));
        let (user, client) = (exactly(user), exactly(client_id));
        let default = || Some(EntityName::Default);
        let order = [
            (user.clone(), client.clone()),
            (user.clone(), default()),
            (user.clone(), None),
            (default(), client.clone()),
            (default(), default()),
            (default(), None),
            (None, client.clone()),
            (None, default()),
        ];
        order.into_iter().find_map(|(of_user, of_client)| {
            let candidate = QuotaEntity { user: of_user, client_id: of_client, ip: None };
            let amount = self.get(&candidate, key)?;
            // A default quota applies to each user or client separately.
            let sharing = QuotaEntity {
                user: candidate.user.and(user.clone()),
                client_id: candidate.client_id.and(client.clone()),
                ip: None,
            };
            Some((sharing, amount))
        })
    }

    /// Returns the quota that applies to an IP address.
    pub fn for_address(&self, key: QuotaKey, ip: &str) -> Option<Amount> {
        if self.0.is_empty() {
            return None;
        }
        let named = |ip| QuotaEntity { ip: Some(ip), ..QuotaEntity::default() };
        // An IPv6 address has many spellings; Kafka's tools write all eight groups.
        let parse = |text: &str| text.parse().ok().map(|it: IpAddr| it.to_canonical());
        let spelled_differently = || {
            // Entities without a user and a client id sort first.
            let addresses = self.0.iter().map_while(|(it, values)| Some((it.ip.as_ref()?, values)));
            let mut same = addresses.filter(|(named, _)| {
                named.name().is_some_and(|name| name.contains(':') && parse(name) == parse(ip))
            });
            same.find_map(|(_, values)| values.get(&key).copied())
        };
        self.get(&named(EntityName::Exactly(ip.to_owned())), key)
            .or_else(spelled_differently)
            .or_else(|| self.get(&named(EntityName::Default), key))
    }
}

#[cfg(test)]
pub(crate) mod tests;
