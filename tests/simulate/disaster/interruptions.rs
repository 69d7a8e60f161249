//! Interrupts a restore right after the cluster has applied one of its changes, and deletes what it
//! has created. No later restore may bring that back unless the operator asks for it.

use std::pin::pin;
use std::time::Duration;

use client::tiering::restore::{ItemKind, RestoreError, RestoreOptions, RestoreReport, restore};
use client::{Admin, ClientError, ConfigChange, GroupOffset};
use futures_lite::future::poll_once;
use metadata::acl::{Acl, AclEntry, AclFilter, Operation, Pattern, Permission, ResourceType};
use metadata::quota::{EntityName, QuotaEntity};
use runtime::ObjectStore;
use security::backup_key::BackupKey;
use security::secret::Secret;

use super::{Schedule, TIERED, changes, new_topic};
use crate::health::eventually;

/// The name of the topic, group and user that these schedules create and later delete.
pub(super) const NAME: &str = "revocable";
const CONFIG: &str = "log.cleaner.min.compaction.lag.ms";
pub(super) const QUOTA: &str = "producer_byte_rate";
/// How long the restore is suspended after each poll, so that a request that it has just sent takes
/// effect before it continues.
const PAUSE: Duration = Duration::from_millis(100);

/// Something that a lost cluster had, and that the operator deletes in the new one.
#[derive(Debug, Clone, Copy)]
pub(super) enum Item {
    Config,
    Quota,
    Acl,
    Topic,
    Offsets,
    User,
}

pub(super) fn backup_key() -> BackupKey {
    BackupKey::new(Secret::new("k".repeat(32))).expect("it is long enough")
}

pub(super) fn entity() -> QuotaEntity {
    QuotaEntity { user: Some(EntityName::Exactly(NAME.into())), ..QuotaEntity::default() }
}

impl Item {
    pub(super) const ALL: [Self; 6] =
        [Self::Config, Self::Quota, Self::Acl, Self::Topic, Self::Offsets, Self::User];

    async fn create(self, admin: &Admin) -> Result<(), ClientError> {
        match self {
            Self::Config => admin.alter_cluster_configs(None, &changes(&[(CONFIG, "1")])).await,
            Self::Quota => admin.alter_quotas(&entity(), &[(QUOTA.into(), Some(1e9))]).await,
            Self::Acl => {
                let (principal, host) = (format!("User:{NAME}"), "*".to_owned());
                let (operation, permission) = (Operation::Write, Permission::Allow);
                let entry = AclEntry { principal, host, operation, permission };
                let (resource, pattern) = (ResourceType::TransactionalId, Pattern::Literal);
                admin.create_acls(&[Acl { resource, pattern, name: NAME.into(), entry }]).await
            }
            Self::Topic => admin.create_topic(&new_topic(NAME)).await.map(drop),
            Self::Offsets => {
                let offset = GroupOffset { topic: TIERED.into(), partition: 0, offset: 0 };
                admin.set_group_offsets(NAME, &[offset]).await
            }
            Self::User => admin.set_password(NAME, &Secret::new("password".into())).await,
        }
    }

    pub(super) async fn delete(self, admin: &Admin) -> Result<(), ClientError> {
        match self {
            Self::Config => {
                admin.alter_cluster_configs(None, &[ConfigChange::Reset(CONFIG.into())]).await
            }
            Self::Quota => admin.alter_quotas(&entity(), &[(QUOTA.into(), None)]).await,
            Self::Acl => admin.delete_acls(&[AclFilter::default()]).await.map(drop),
            Self::Topic => {
                // A topic that can still be undeleted keeps its id, which a restore cannot use.
                let at_once = changes(&[("delete.topic.retention.ms", "0")]);
                admin.alter_cluster_configs(None, &at_once).await?;
                admin.delete_topic(NAME).await.map(drop)
            }
            Self::Offsets => admin.delete_group(NAME).await,
            Self::User => admin.remove_user(NAME).await,
        }
    }

    async fn exists(self, admin: &Admin) -> Result<bool, ClientError> {
        Ok(match self {
            Self::Config => {
                admin.describe_cluster_configs(None).await?.iter().any(|it| it.name == CONFIG)
            }
            Self::Quota => !admin.list_quotas().await?.is_empty(),
            Self::Acl => !admin.list_acls(&AclFilter::default()).await?.is_empty(),
            Self::Topic => admin.list_topics().await?.iter().any(|it| it.name == NAME),
            Self::Offsets => !admin.group_offsets(NAME).await?.is_empty(),
            Self::User => admin.list_users().await?.contains_key(NAME),
        })
    }
}

impl Schedule {
    pub(super) async fn has(&self, admin: &Admin, item: Item) -> bool {
        eventually(&self.world, "an item is looked up", async || item.exists(admin).await).await
    }

    /// Gives `item` to a cluster that is about to be lost. That may fail while a broker is down.
    pub(super) async fn create(&self, item: Item) {
        let admin = self.site.admin().await;
        let _failed = self.world.timeout(Duration::from_secs(20), item.create(&admin)).await;
        self.world.sleep(Duration::from_secs(3)).await;
    }

    pub(super) async fn restore_with(
        &self,
        options: &RestoreOptions,
    ) -> Result<RestoreReport, RestoreError> {
        let (cluster, store) = (self.site.connect().await, ObjectStore::simulated(&self.objects));
        restore(&cluster, &store, options, &|_| {}).await
    }

    /// Runs a restore, and cancels it as soon as the cluster has `item`. Returns false if the
    /// restore ends first.
    pub(super) async fn restore_until(&self, item: Item, options: &RestoreOptions) -> bool {
        let (admin, mut restore) = (self.site.admin().await, pin!(self.restore_with(options)));
        while !self.has(&admin, item).await {
            if poll_once(&mut restore).await.is_some() {
                return false;
            }
            self.world.sleep(PAUSE).await;
        }
        true
    }

    /// Restores until the cluster has `item`, deletes it, and checks that it stays deleted. Returns
    /// `None` if the restore ended without it, and otherwise the kind that was in doubt, if any.
    pub(super) async fn interrupt(
        &self,
        item: Item,
        options: &RestoreOptions,
    ) -> Option<Option<ItemKind>> {
        if !self.restore_until(item, options).await {
            return None;
        }
        let admin = self.site.admin().await;
        let delete = async || match item.exists(&admin).await? {
            true => item.delete(&admin).await,
            false => Ok(()),
        };
        eventually(&self.world, "an item is deleted", delete).await;
        self.world.sleep(Duration::from_secs(3)).await;

        let mut options = options.clone();
        let in_doubt = match self.restore_with(&options).await {
            Err(RestoreError::InDoubt { kind, .. }) => Some(kind),
            _ => None,
        };
        options.skip_in_doubt.extend(in_doubt);
        let outcome = self.restore_with(&options).await;
        self.world.sleep(Duration::from_secs(3)).await;
        assert!(!self.has(&admin, item).await, "a restore has brought back {item:?}: {outcome:?}");
        Some(in_doubt)
    }
}
