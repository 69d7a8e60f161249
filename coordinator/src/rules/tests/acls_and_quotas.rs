//! Tests for ACLs, quotas and the inter-broker key.

use metadata::acl::{Acl, AclEntry, AclFilter, Operation, Pattern, Permission, ResourceType};
use metadata::quota::{Amount, EntityName, QuotaEntity, QuotaKey};
use metadata::record::MemberKey;

use super::*;

fn acl(principal: &str, resource: ResourceType, name: &str) -> Acl {
    Acl {
        resource,
        pattern: Pattern::Literal,
        name: name.to_owned(),
        entry: AclEntry {
            principal: principal.to_owned(),
            host: "*".to_owned(),
            operation: Operation::Read,
            permission: Permission::Allow,
        },
    }
}

fn create(cluster: &mut Cluster, acls: Vec<Acl>) -> Vec<Result<(), CommandError>> {
    match cluster.run(Command::CreateAcls(acls)) {
        Reply::CreatedAcls(results) => results,
        other => panic!("{other:?}"),
    }
}

fn delete(cluster: &mut Cluster, filters: Vec<AclFilter>) -> Vec<Result<Vec<Acl>, CommandError>> {
    match cluster.run(Command::DeleteAcls(filters)) {
        Reply::DeletedAcls(results) => results,
        other => panic!("{other:?}"),
    }
}

#[test]
fn acls_are_created_once_and_deleted_by_filter() {
    let mut cluster = Cluster::of(1);
    let orders = acl("User:alice", ResourceType::Topic, "orders");
    let group = acl("User:alice", ResourceType::Group, "orders");
    let before = cluster.image.version();
    let both = vec![orders.clone(), group.clone(), orders.clone()];
    assert_eq!(create(&mut cluster, both), [Ok(()), Ok(()), Ok(())]);
    assert_eq!(cluster.image.version().get(), before.get() + 2);
    assert_eq!(create(&mut cluster, vec![orders.clone()]), [Ok(())]);
    assert_eq!(cluster.image.version().get(), before.get() + 2);

    let topics = AclFilter { resource: Some(ResourceType::Topic), ..AclFilter::default() };
    let all = AclFilter::default();
    let removed = delete(&mut cluster, vec![topics, all]);
    assert_eq!(removed, [Ok(vec![orders]), Ok(vec![group])]);
    assert!(cluster.image.acls().is_empty());
}

#[test]
fn invalid_acls_are_rejected() {
    let mut cluster = Cluster::of(1);
    let invalid = [
        (acl("User:a", ResourceType::Cluster, "other"), "kafka-cluster"),
        (acl("User:a", ResourceType::Topic, ""), "empty resource name"),
        (acl("alice", ResourceType::Topic, "t"), "no colon is present"),
        (acl(&format!("User:{}", "a".repeat(5_000)), ResourceType::Topic, "t"), "too long"),
    ];
    for (acl, message) in invalid {
        let (code, actual) = expect_error(create(&mut cluster, vec![acl]).remove(0));
        assert_eq!(code, ErrorCode::InvalidRequest);
        assert!(actual.contains(message), "{actual}");
    }
    assert!(cluster.image.acls().is_empty());
    let many = vec![acl("User:a", ResourceType::Topic, "t"); metadata::acl::ACLS_PER_REQUEST + 1];
    let results = create(&mut cluster, many);
    assert!(
        results.iter().all(|it| it.as_ref().is_err_and(|it| it.code == ErrorCode::PolicyViolation))
    );
}

/// Builds a request that changes one quota of `entity`.
fn quota(entity: &[(&str, Option<&str>)], key: &str, value: Option<f64>) -> AlterQuotas {
    let owned = |(kind, name): &(&str, Option<&str>)| ((*kind).to_owned(), name.map(str::to_owned));
    AlterQuotas {
        entity: entity.iter().map(owned).collect(),
        changes: vec![(key.to_owned(), value.map(Amount::new))],
    }
}

#[test]
fn quotas_are_set_and_removed() {
    let mut cluster = Cluster::of(1);
    let mut alter =
        |entry: AlterQuotas, mode| match cluster.run(Command::AlterQuotas(vec![entry], mode)) {
            Reply::AlteredQuotas(mut results) => (results.remove(0), cluster.image.quotas().len()),
            other => panic!("{other:?}"),
        };
    let rate = "producer_byte_rate";
    let alice = [("user", Some("alice"))];
    assert_eq!(alter(quota(&alice, rate, Some(1e6)), Mode::Validate), (Ok(()), 0));
    assert_eq!(alter(quota(&alice, rate, Some(1e6)), Mode::Apply), (Ok(()), 1));
    assert_eq!(alter(quota(&[("client-id", None)], rate, Some(5.0)), Mode::Apply), (Ok(()), 2));
    let invalid = [
        (quota(&[], rate, None), "Invalid empty client quota entity"),
        (quota(&[("user", Some(""))], rate, None), "Empty user not supported"),
        (quota(&[("group", None)], rate, None), "Unhandled client quota entity type: group"),
        (quota(&[("user", None), ("user", None)], rate, None), "duplicate entity entry for user"),
        (quota(&[("user", None), ("ip", None)], rate, None), "Invalid quota entity combination"),
        (quota(&[("ip", Some("nowhere"))], "connection_creation_rate", None), "not a valid IP"),
        (quota(&[("ip", None)], rate, Some(1.0)), "Invalid configuration key producer_byte_rate"),
        (quota(&alice, "nope", Some(1.0)), "Invalid configuration key nope"),
        (quota(&alice, rate, Some(0.0)), "must be greater than 0"),
        (quota(&alice, rate, Some(f64::NAN)), "must be greater than 0"),
        (quota(&alice, rate, Some(1.5)), "cannot be a fractional value"),
        (quota(&alice, rate, Some(1e300)), "too large for a LONG"),
    ];
    for (entry, message) in invalid {
        let (code, actual) = expect_error(alter(entry, Mode::Apply).0);
        assert_eq!(code, ErrorCode::InvalidRequest);
        assert!(actual.contains(message), "{actual}");
    }
    assert_eq!(alter(quota(&alice, rate, None), Mode::Apply), (Ok(()), 1));
    let left: Vec<_> = cluster.image.quotas().iter().collect();
    let entity = QuotaEntity { client_id: Some(EntityName::Default), ..QuotaEntity::default() };
    let values = [(QuotaKey::ProducerByteRate, Amount::new(5.0))].into();
    assert_eq!(left, [(&entity, &values)]);
}

#[test]
fn inter_broker_key_changes_only_by_rotation() {
    let mut cluster = Cluster::of(1);
    for key in [MemberKey([1; 32]), MemberKey([2; 32])] {
        assert_eq!(cluster.run(Command::SetMemberKey(key)), Reply::Noted);
        assert_eq!(cluster.image.member_key(), Some(MemberKey([1; 32])));
    }
    assert_eq!(cluster.run(Command::RotateMemberKey(MemberKey([3; 32]))), Reply::Noted);
    assert_eq!(cluster.image.member_key(), Some(MemberKey([3; 32])));
}
