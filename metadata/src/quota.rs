//! How much users, clients and addresses may take (KIP-13, KIP-546), and whose figure counts for whom.

use std::collections::BTreeMap;
use std::net::IpAddr;

mod fields;

/// Whom a quota is for. At least one of these is named; an address is never named beside the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entity {
    /// Users, by the name in their principal.
    pub user: Option<Named>,
    /// Clients, by what they call themselves.
    pub client_id: Option<Named>,
    /// Addresses from which connections are made.
    pub ip: Option<Named>,
}

/// Who of a kind is meant.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Named {
    /// Each of those who have no entry of their own.
    Default,
    /// The one with this name.
    Exactly(String),
}

/// The kinds of names, as Kafka calls them.
pub const USER: &str = "user";
/// See [`USER`].
pub const CLIENT_ID: &str = "client-id";
/// See [`USER`].
pub const IP: &str = "ip";

impl Entity {
    /// Where the name of a kind stands; `None` if there is no such kind.
    pub fn place(&mut self, kind: &str) -> Option<&mut Option<Named>> {
        match kind {
            USER => Some(&mut self.user),
            CLIENT_ID => Some(&mut self.client_id),
            IP => Some(&mut self.ip),
            _ => None,
        }
    }

    /// The names that are there, each with its kind.
    pub fn names(&self) -> impl Iterator<Item = (&'static str, &Named)> {
        let all = [(USER, &self.user), (CLIENT_ID, &self.client_id), (IP, &self.ip)];
        all.into_iter().filter_map(|(kind, named)| Some((kind, named.as_ref()?)))
    }
}

impl Named {
    /// The name; none for the default.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Default => None,
            Self::Exactly(name) => Some(name),
        }
    }
}

/// What can be limited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaKey {
    /// Bytes of produce requests a second.
    ProducerByteRate,
    /// Bytes of fetch responses a second.
    ConsumerByteRate,
    /// The share of a core's time that requests take, in percent.
    RequestPercentage,
    /// Partitions created and deleted a second.
    ControllerMutationRate,
    /// New connections a second.
    ConnectionCreationRate,
}

impl QuotaKey {
    /// All there are.
    pub const ALL: [Self; 5] = [
        Self::ProducerByteRate,
        Self::ConsumerByteRate,
        Self::RequestPercentage,
        Self::ControllerMutationRate,
        Self::ConnectionCreationRate,
    ];

    /// Kafka's name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ProducerByteRate => "producer_byte_rate",
            Self::ConsumerByteRate => "consumer_byte_rate",
            Self::RequestPercentage => "request_percentage",
            Self::ControllerMutationRate => "controller_mutation_rate",
            Self::ConnectionCreationRate => "connection_creation_rate",
        }
    }

    /// What has this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|key| key.name() == name)
    }

    /// Whether it is for addresses and not for users and clients.
    pub const fn is_for_addresses(self) -> bool {
        matches!(self, Self::ConnectionCreationRate)
    }

    /// The largest value and what Kafka calls numbers up to there, if only whole numbers will do.
    pub const fn whole_up_to(self) -> Option<(f64, &'static str)> {
        match self {
            Self::ProducerByteRate | Self::ConsumerByteRate => Some((i64::MAX as f64, "a LONG")),
            Self::ConnectionCreationRate => Some((i32::MAX as f64, "an INT")),
            Self::RequestPercentage | Self::ControllerMutationRate => None,
        }
    }
}

/// How much: a number that compares by its bits, so that one value has one form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Amount(u64);

impl Amount {
    /// So much.
    pub const fn new(value: f64) -> Self {
        Self(value.to_bits())
    }

    /// The number.
    pub const fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

/// Figures by what they limit.
pub type Values = BTreeMap<QuotaKey, Amount>;

/// All quotas of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quotas(BTreeMap<Entity, Values>);

impl Quotas {
    /// For how many names there are some.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each of those who have some, in an order that is always the same.
    pub fn iter(&self) -> impl Iterator<Item = (&Entity, &Values)> {
        self.0.iter()
    }

    /// Exactly what was said for them.
    pub fn of(&self, entity: &Entity) -> Option<&Values> {
        self.0.get(entity)
    }

    /// One figure of that.
    pub fn get(&self, entity: &Entity, key: QuotaKey) -> Option<Amount> {
        self.of(entity)?.get(&key).copied()
    }

    /// Sets a figure, or takes it away.
    pub fn set(&mut self, entity: &Entity, key: QuotaKey, value: Option<Amount>) {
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

    /// The figure that counts for a user's client, and whom it was said for: all that fall under the same entry, with their
    /// own names in the place of defaults, share it.
    ///
    /// The first that there is counts: (user, client), (user, default client), user, (default user, client), (default user,
    /// default client), default user, client, default client.
    pub fn for_client(
        &self,
        key: QuotaKey,
        user: &str,
        client_id: &str,
    ) -> Option<(Entity, Amount)> {
        if self.0.is_empty() {
            return None;
        }
        let exactly = |name: &str| Some(Named::Exactly(name.to_owned()));
        let (user, client) = (exactly(user), exactly(client_id));
        let default = || Some(Named::Default);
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
            let asked = Entity { user: of_user, client_id: of_client, ip: None };
            let amount = self.get(&asked, key)?;
            // Each of those that a default stands for has as much for itself.
            let sharing = Entity {
                user: asked.user.and(user.clone()),
                client_id: asked.client_id.and(client.clone()),
                ip: None,
            };
            Some((sharing, amount))
        })
    }

    /// The figure that counts for an address.
    pub fn for_address(&self, key: QuotaKey, ip: &str) -> Option<Amount> {
        if self.0.is_empty() {
            return None;
        }
        let named = |ip| Entity { ip: Some(ip), ..Entity::default() };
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
        self.get(&named(Named::Exactly(ip.to_owned())), key)
            .or_else(spelled_differently)
            .or_else(|| self.get(&named(Named::Default), key))
    }
}

#[cfg(test)]
pub(crate) mod tests;
