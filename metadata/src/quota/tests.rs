//! Tests that quota precedence matches Kafka and that default quotas apply to each name separately.

use proptest::prelude::*;
use proptest::sample::select;

use super::*;

pub(crate) fn any_entity() -> BoxedStrategy<Entity> {
    let named = || {
        let exactly = "[a-c]".prop_map(Named::Exactly);
        prop::option::of(prop_oneof![Just(Named::Default), exactly])
    };
    (named(), named(), named())
        .prop_map(|(user, client_id, ip)| Entity { user, client_id, ip })
        .boxed()
}

pub(crate) fn any_key() -> BoxedStrategy<QuotaKey> {
    select(&QuotaKey::ALL[..]).boxed()
}

#[test]
fn the_most_exact_figure_counts() {
    let exactly = |name: &str| Some(Named::Exactly(name.to_owned()));
    let default = || Some(Named::Default);
    // Observed on Kafka by setting all eight quotas and removing the effective one each time.
    let order = [
        (exactly("alice"), exactly("app")),
        (exactly("alice"), default()),
        (exactly("alice"), None),
        (default(), exactly("app")),
        (default(), default()),
        (default(), None),
        (None, exactly("app")),
        (None, default()),
    ];
    let entities = order.map(|(user, client_id)| Entity { user, client_id, ip: None });
    let key = QuotaKey::ProducerByteRate;
    let mut quotas = Quotas::default();
    for (place, entity) in (1u32..).zip(&entities) {
        quotas.set(entity, key, Some(Amount::new(f64::from(place))));
    }
    for (place, entity) in (1u32..).zip(&entities) {
        let (sharing, amount) = quotas.for_client(key, "alice", "app").unwrap();
        assert_eq!(amount.get(), f64::from(place));
        assert_eq!(sharing.user.is_some(), entity.user.is_some());
        assert_ne!(sharing.user, default(), "each user has a separate quota");
        quotas.set(entity, key, None);
    }
    assert_eq!(quotas, Quotas::default());
}

#[test]
fn addresses_have_their_own() {
    let key = QuotaKey::ConnectionCreationRate;
    let mut quotas = Quotas::default();
    let of = |ip| Entity { ip: Some(ip), ..Entity::default() };
    quotas.set(&of(Named::Default), key, Some(Amount::new(5.0)));
    quotas.set(&of(Named::Exactly("10.0.0.1".to_owned())), key, Some(Amount::new(1.0)));
    assert_eq!(quotas.for_address(key, "10.0.0.1"), Some(Amount::new(1.0)));
    assert_eq!(quotas.for_address(key, "10.0.0.2"), Some(Amount::new(5.0)));
    assert_eq!(quotas.for_address(QuotaKey::ProducerByteRate, "10.0.0.1"), None);
}

#[test]
fn an_address_quota_applies_however_the_address_is_spelled() {
    let (mut quotas, key) = (Quotas::default(), QuotaKey::ConnectionCreationRate);
    for (ip, rate) in [("2001:DB8:0:0:0:0:0:1", 1.0), ("::ffff:10.0.0.1", 2.0)] {
        let entity = Entity { ip: Some(Named::Exactly(ip.to_owned())), ..Entity::default() };
        quotas.set(&entity, key, Some(Amount::new(rate)));
    }
    assert_eq!(quotas.for_address(key, "2001:db8::1"), Some(Amount::new(1.0)));
    assert_eq!(quotas.for_address(key, "10.0.0.1"), Some(Amount::new(2.0)));
    assert_eq!(quotas.for_address(key, "2001:db8::2"), None);
}
