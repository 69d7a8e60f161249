//! Fixed schedules that repeat a restore which was interrupted or has left something out.

use metadata::acl::{Acl, AclEntry, AclFilter, Operation, Pattern, Permission, ResourceType};

use super::*;

#[test]
fn a_deleted_topic_stays_deleted_if_the_restore_was_interrupted_before_its_marker() {
    run(async |it| {
        let options = it.prepare(5).await;
        assert!(it.take(Step::Restore).await);
        it.set_defaults(&changes(&[("delete.topic.retention.ms", "0")])).await;
        it.world.sleep(QUIET).await;
        it.objects.with_objects(|all| all.retain(|key, _| !key.starts_with("restored/")));
        let admin = it.site.admin().await;
        admin.delete_topic(COMPACTED).await.unwrap();

        let report = it.repeat(&options).await;
        assert!(report.left_out.iter().any(|it| it.contains("no longer has it")), "{report:?}");
        assert!(admin.list_topics().await.unwrap().iter().all(|it| it.name != COMPACTED));
    });
}

#[test]
fn what_an_interrupted_restore_has_left_in_doubt_is_restored_only_on_request() {
    run_on(true, async |it| {
        for item in Item::ALL {
            it.create(item).await;
        }
        let key = Some(interruptions::backup_key());
        let options = RestoreOptions { key, allow_outdated: true, ..it.prepare(5).await };
        let kinds = [ItemKind::Settings].into_iter().chain(ItemKind::ALL);
        for (item, kind) in Item::ALL.into_iter().zip(kinds) {
            it.start_empty_cluster().await;
            assert_eq!(it.interrupt(item, &options).await, Some(Some(kind)), "{item:?}");

            // Neither the earlier decision nor one about other kinds applies.
            let others = Vec::from_iter(ItemKind::ALL.into_iter().filter(|it| *it != kind));
            let refused = RestoreOptions { restore_in_doubt: others, ..options.clone() };
            let refused = it.restore_with(&refused).await.unwrap_err().to_string();
            assert!(refused.ends_with(&format!("--skip-in-doubt {kind}")), "{refused}");

            let asked = RestoreOptions { restore_in_doubt: vec![kind], ..options.clone() };
            assert_eq!(it.repeat(&asked).await.left_out, [""; 0], "{item:?}");
            assert_eq!(it.repeat(&options).await.left_out, [""; 0], "{item:?}");
            let admin = it.site.admin().await;
            for other in Item::ALL {
                assert!(it.has(&admin, other).await, "{other:?} is missing after {item:?}");
            }
        }
    });
}

#[test]
fn a_restore_with_unfinished_settings_keeps_those_that_were_changed_or_deleted() {
    run(async |it| {
        let retention = [("log.retention.ms", "3600000"), ("log.retention.bytes", "1000000")];
        it.set_defaults(&changes(&retention)).await;
        it.set_defaults(&changes(&[("min.insync.replicas", "2")])).await;
        let options = it.prepare(5).await;
        it.start_empty_cluster().await;
        it.set_defaults(&changes(&[("log.retention.ms", "-1")])).await;
        assert_eq!(it.repeat(&options).await.settings, 2);
        it.set_defaults(&[ConfigChange::Reset("log.retention.bytes".into())]).await;
        // As after a run without the key, and after interrupted writes of the topics' markers.
        it.objects.with_objects(|all| {
            all.retain(|key, _| !key.ends_with("-settings"));
            let markers = all.iter_mut().filter(|it| it.0.starts_with("restored/"));
            markers.filter(|it| it.0.contains("/topics/")).for_each(|it| it.1.clear());
        });

        assert_eq!(it.repeat(&options).await.left_out, [""; 0]);
        it.world.sleep(QUIET).await;
        let found = it.site.admin().await.describe_cluster_configs(None).await.unwrap();
        let found = Vec::from_iter(found.iter().map(|it| (&*it.name, it.value.as_deref())));
        assert_eq!(found, [("log.retention.ms", Some("-1")), ("min.insync.replicas", Some("2"))]);
    });
}

#[test]
fn an_unfinished_restore_is_reported_and_must_end_before_an_outdated_one() {
    run(async |it| {
        it.create(Item::Topic).await;
        let original = RestoreOptions { allow_outdated: true, ..it.prepare(5).await };
        it.start_empty_cluster().await;
        assert!(it.restore_until(Item::Topic, &original).await);
        it.world.sleep(QUIET).await;
        let (from_cluster, restore_in_doubt) = (it.cluster_id().await, ItemKind::ALL.to_vec());
        let newer = RestoreOptions { from_cluster, restore_in_doubt, ..RestoreOptions::default() };

        it.start_empty_cluster().await;
        assert!(it.restore_until(Item::Topic, &newer).await);
        let refused = it.restore_with(&original).await.unwrap_err();
        assert!(refused.to_string().ends_with("repeat that one first"), "{refused}");
        let left_out = it.repeat(&newer).await.left_out;
        assert!(left_out.iter().any(|it| it.contains("did not finish")), "{left_out:?}");
        assert_eq!(it.repeat(&original).await.topics, 3);
        assert_eq!(it.committed().await, [5]);
    });
}

#[test]
fn the_new_clusters_own_quota_is_kept_and_its_deleted_user_stays_deleted() {
    run_on(true, async |it| {
        it.create(Item::Quota).await;
        it.create(Item::User).await;
        let mut options = it.prepare(5).await;
        it.start_empty_cluster().await;
        let (admin, quota) = (it.site.admin().await, [(interruptions::QUOTA.into(), Some(1024.0))]);
        admin.alter_quotas(&interruptions::entity(), &quota).await.unwrap();
        it.create(Item::User).await;
        it.repeat(&options).await;
        Item::User.delete(&admin).await.unwrap();
        it.world.sleep(QUIET).await;
        assert_eq!(admin.list_quotas().await.unwrap()[0].values[interruptions::QUOTA], 1024.0);

        options.key = Some(interruptions::backup_key());
        let refused = it.restore_with(&options).await;
        assert!(
            matches!(refused, Err(RestoreError::InDoubt { kind: ItemKind::Users, .. })),
            "{refused:?}"
        );
    });
}

#[test]
fn a_topic_whose_second_restore_was_interrupted_gets_its_group_offsets() {
    run(async |it| {
        it.create(Item::Topic).await;
        let mut options = it.prepare(5).await;
        let offset = [GroupOffset { topic: interruptions::NAME.into(), partition: 0, offset: 0 }];
        it.site.admin().await.set_group_offsets("other", &offset).await.unwrap();
        it.take(Step::Wait).await;
        assert!(it.take(Step::Restore).await);
        let admin = it.site.admin().await;
        Item::Topic.delete(&admin).await.unwrap();
        it.world.sleep(QUIET).await;
        assert_eq!(admin.group_offsets("other").await.unwrap(), []);

        options.topics.push(interruptions::NAME.into());
        assert!(it.restore_until(Item::Topic, &options).await);
        it.repeat(&options).await;
        assert_eq!(admin.group_offsets("other").await.unwrap(), offset);
    });
}

#[test]
fn a_group_whose_offsets_were_restored_in_part_stays_deleted() {
    run(async |it| {
        let options = it.prepare(5).await;
        let offset = [GroupOffset { topic: COMPACTED.into(), partition: 0, offset: 0 }];
        it.site.admin().await.set_group_offsets("group", &offset).await.unwrap();
        it.take(Step::Wait).await;
        it.start_empty_cluster().await;
        // The lost cluster allowed longer metadata than the new one.
        it.objects.with_objects(|all| {
            for (_, bytes) in all.iter_mut().filter(|it| it.0.ends_with(".backup")) {
                let mut backup = metadata::remote::backup::Backup::decode(bytes).unwrap();
                backup.groups.iter_mut().for_each(|it| it.offsets[0].metadata = "x".repeat(5_000));
                *bytes = backup.encode().into();
            }
        });
        it.repeat(&options).await;
        assert_eq!(it.committed().await.len(), 1);
        it.site.admin().await.delete_group("group").await.unwrap();

        let refused = it.restore_with(&options).await;
        assert!(matches!(refused, Err(RestoreError::InDoubt { .. })), "{refused:?}");
        assert!(it.committed().await.is_empty());
    });
}

#[test]
fn a_group_skips_no_new_record_if_a_corrupt_snapshot_is_deleted_after_the_restore_has_given_up() {
    run(async |it| {
        let options = it.prepare(5).await;
        let offset = [GroupOffset { topic: COMPACTED.into(), partition: 0, offset: 3 }];
        it.site.admin().await.set_group_offsets("other", &offset).await.unwrap();
        it.take(Step::Wait).await;
        it.start_empty_cluster().await;
        let is_snapshot = |key: &str| key.starts_with("snapshots/") && key.ends_with(".data");
        it.objects.with_objects(|all| {
            for (_, bytes) in all.iter_mut().filter(|it| is_snapshot(it.0)) {
                *bytes = vec![0; bytes.len()].into();
            }
        });
        let left_out = it.repeat(&options).await.left_out;
        assert!(left_out.iter().any(|it| it.contains("still offline")), "{left_out:?}");

        it.objects.with_objects(|all| all.retain(|key, _| !is_snapshot(key)));
        it.world.sleep(QUIET * 5).await;
        it.write(20).await;
        it.take(Step::Wait).await;
        it.repeat(&options).await;
        let offsets = it.site.admin().await.group_offsets("other").await.unwrap();
        assert_eq!(Vec::from_iter(offsets.iter().map(|it| it.offset)), [0]);
    });
}

#[test]
fn no_allow_acl_is_restored_before_a_deny_acl() {
    run_on(true, async |it| {
        // More than fit into one request. The backup has the DENY ACL last.
        let acl = |number: u32| {
            let permission = if number == 999 { Permission::Deny } else { Permission::Allow };
            let (principal, host) = ("User:tenant".to_owned(), "*".to_owned());
            let entry = AclEntry { principal, host, operation: Operation::Read, permission };
            let (resource, pattern) = (ResourceType::Group, Pattern::Literal);
            Acl { resource, pattern, name: format!("group-{number:03}"), entry }
        };
        it.site.admin().await.create_acls(&Vec::from_iter((0..1_000).map(acl))).await.unwrap();
        let options = it.prepare(5).await;
        it.start_empty_cluster().await;
        assert!(it.restore_until(Item::Acl, &options).await);
        let found = it.site.admin().await.list_acls(&AclFilter::default()).await.unwrap();
        assert!(found.len() < 1_000 && found.contains(&acl(999)), "{} ACLs", found.len());
    });
}
