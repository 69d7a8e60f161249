//! Tests that quota precedence matches Kafka and that default quotas apply to each name separately.

use proptest::prelude::*;
use proptest::sample::select;

use super::*;

pub(crate) fn any_entity() -> BoxedStrategy<QuotaEntity> {
    let named = || {
        let exactly = "[a-c]".prop_map(EntityName::Exactly);
        prop::option::of(prop_oneof![Just(EntityName::Default), exactly])
    };
    (named(), named(), named())
        .prop_map(|(user, client_id, ip)| QuotaEntity { user, client_id, ip })
        .boxed()
}

pub(crate) fn any_key() -> BoxedStrategy<QuotaKey> {
    select(&QuotaKey::ALL[..]).boxed()
}

#[test]
fn most_specific_quota_takes_precedence() {
    let exactly = |name: &str| Some(EntityName::Exactly(name.to_owned()));
    let default = || Some(EntityName::Default);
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
    let entities = order.map(|(user, client_id)| QuotaEntity { user, client_id, ip: None });
    let key = QuotaKey::ProducerByteRate;
    let mut quotas = Quotas::default();
    for (rank, entity) in (1u32..).zip(&entities) {
        quotas.set(entity, key, Some(Amount::new(f64::from(rank))));
    }
    for (rank, entity) in (1u32..).zip(&entities) {
        let (sharing, amount) = quotas.for_client(key, "alice", "app").unwrap();
        assert_eq!(amount.get(), f64::from(rank));
        assert_eq!(sharing.user.is_some(), entity.user.is_some());
        assert_ne!(sharing.user, default(), "each user has a separate quota");
        quotas.set(entity, key, None);
    }
    assert_eq!(quotas, Quotas::default());
}

#[test]
fn ip_quota_falls_back_to_the_default() {
    let key = QuotaKey::ConnectionCreationRate;
    let mut quotas = Quotas::default();
    let of = |ip| QuotaEntity { ip: Some(ip), ..QuotaEntity::default() };
    quotas.set(&of(EntityName::Default), key, Some(Amount::new(5.0)));
    quotas.set(&of(EntityName::Exactly("10.0.0.1".to_owned())), key, Some(Amount::new(1.0)));
    assert_eq!(quotas.for_address(key, "10.0.0.1"), Some(Amount::new(1.0)));
    assert_eq!(quotas.for_address(key, "10.0.0.2"), Some(Amount::new(5.0)));
    assert_eq!(quotas.for_address(QuotaKey::ProducerByteRate, "10.0.0.1"), None);
}

#[test]
fn an_address_quota_applies_however_the_address_is_spelled() {
    let (mut quotas, key) = (Quotas::default(), QuotaKey::ConnectionCreationRate);
    for (ip, rate) in [("2001:DB8:0:0:0:0:0:1", 1.0), ("::ffff:10.0.0.1", 2.0)] {
        let entity =
            QuotaEntity { ip: Some(EntityName::Exactly(ip.to_owned())), ..QuotaEntity::default() };
        quotas.set(&entity, key, Some(Amount::new(rate)));
    }
    assert_eq!(quotas.for_address(key, "2001:db8::1"), Some(Amount::new(1.0)));
    assert_eq!(quotas.for_address(key, "10.0.0.1"), Some(Amount::new(2.0)));
    assert_eq!(quotas.for_address(key, "2001:db8::2"), None);
}
