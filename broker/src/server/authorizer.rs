//! Authorizes requests against the cluster's ACLs, caching topic decisions per connection.
//!
//! `serve!` in `server/kafka.rs` passes every handler the [`Authorizer`] of its caller, unless the
//! API is marked `free`. Without `authorization` in the configuration every operation is allowed,
//! at the cost of one comparison.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use metadata::acl::{Acls, CLUSTER, Operation, ResourceType};
use metadata::control::CommandError;
use metadata::{Image, Topic};
use protocol::{ErrorCode, TopicId};
use runtime::Map;

use crate::controller_client::configs::resource;
use crate::controller_client::topics::{self, AutoCreateErrors, create_missing};
use crate::server::audit;
use crate::server::caller::Caller;
use crate::server::client_quotas::ClientQuotas;
use crate::shard::Shard;
use crate::shard::acl_subject::AclSubject;

/// Maximum number of cached topic decisions per connection; the cache is cleared when it is full.
const CACHED_DECISIONS_MAX: usize = 4_096;

/// Authorizes one caller's operations, with the ACLs in effect at the time of each check.
#[derive(Clone)]
pub(crate) struct Authorizer(Option<AclContext>);

/// The caller, and the shard that has the ACLs.
#[derive(Clone)]
struct AclContext {
    shard: Rc<Shard>,
    caller: Rc<Caller>,
}

/// Per-caller cache of authorization decisions.
#[derive(Debug, Default)]
pub(crate) struct DecisionCache {
    subject: OnceCell<Arc<AclSubject>>,
    /// The ACLs that `topics` was computed from. The cache is cleared when they change.
    acls: RefCell<Option<Rc<Acls>>>,
    topics: RefCell<Map<(TopicId, Operation), TopicDecision>>,
}

#[derive(Debug)]
struct TopicDecision {
    /// The name that was checked. A topic keeps its id when it is restored under another name.
    name: Rc<str>,
    is_allowed: bool,
}

impl Authorizer {
    /// Creates an authorizer for `caller`.
    pub(crate) fn of(shard: &Rc<Shard>, caller: &Rc<Caller>) -> Self {
        let checked = shard
            .config
            .authorization
            .as_ref()
            .map(|_| AclContext { shard: Rc::clone(shard), caller: Rc::clone(caller) });
        Self(checked)
    }

    /// Creates an authorizer that allows everything, for an authenticated broker of the cluster.
    pub(crate) const fn allow_all() -> Self {
        Self(None)
    }

    /// Returns true if ACLs are enforced for this caller.
    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the caller's identity for authorization on another shard, or `None` if everything is
    /// allowed.
    pub(crate) fn subject(&self) -> Option<Arc<AclSubject>> {
        self.0.as_ref().map(|checked| Arc::clone(checked.subject()))
    }

    /// Authorizes an operation on a topic. A denial is audited.
    pub(crate) fn authorize_topic(&self, operation: Operation, authorize_topic: &Topic) -> bool {
        let Some(checked) = &self.0 else { return true };
        let allowed = checked.topic(operation, authorize_topic);
        if !allowed {
            checked.deny(operation, ResourceType::Topic, &authorize_topic.name);
        }
        allowed
    }

    /// Returns true if the caller may describe the topic. Used to filter listings, so a denial is
    /// not audited.
    pub(crate) fn can_describe_topic(&self, topic: &Topic) -> bool {
        self.0.as_ref().is_none_or(|checked| checked.topic(Operation::Describe, topic))
    }

    /// Like [`Self::can_describe_topic`], for `READ`.
    pub(crate) fn can_read_topic(&self, topic: &Topic) -> bool {
        self.0.as_ref().is_none_or(|checked| checked.topic(Operation::Read, topic))
    }

    /// Authorizes an operation on a topic that may not exist, so that a denial does not reveal
    /// whether it does. An unknown topic id, for which `name` is empty, is allowed.
    pub(crate) fn authorize_topic_name(
        &self,
        operation: Operation,
        name: &str,
        known: Option<&Rc<Topic>>,
    ) -> bool {
        match known {
            Some(topic) => self.authorize_topic(operation, topic),
            None => name.is_empty() || self.authorize(operation, ResourceType::Topic, name),
        }
    }

    /// Authorizes an operation on a topic by id. An unknown id is allowed, since it reveals
    /// nothing.
    pub(crate) fn authorize_topic_id(
        &self,
        operation: Operation,
        image: &Image,
        topic: TopicId,
    ) -> bool {
        self.0.is_none()
            || image.topic(topic).is_none_or(|topic| self.authorize_topic(operation, topic))
    }

    /// Like [`Self::authorize_topic_id`], for a request that goes to the partition's shard. That
    /// shard may be ahead of `image` or behind it, so an unknown id must not reach it unchecked.
    ///
    /// # Errors
    /// `TopicAuthorizationFailed` or `UnknownTopicId`.
    pub(crate) fn check_topic_id(
        &self,
        operation: Operation,
        image: &Image,
        topic: TopicId,
    ) -> Result<(), ErrorCode> {
        if self.0.is_none() {
            return Ok(());
        }
        let topic = image.topic(topic).ok_or(ErrorCode::UnknownTopicId)?;
        self.authorize_topic(operation, topic)
            .then_some(())
            .ok_or(ErrorCode::TopicAuthorizationFailed)
    }

    /// Returns the topics in `names` on which `operation` is denied, whether or not they exist.
    pub(crate) async fn unauthorized_topics<'a>(
        &self,
        operation: Operation,
        image: &Image,
        names: impl Iterator<Item = &'a str>,
    ) -> BTreeSet<&'a str> {
        let Some(checked) = &self.0 else { return BTreeSet::new() };
        let (mut seen, mut denied) = (BTreeSet::new(), BTreeSet::new());
        for (count, name) in names.enumerate() {
            if seen.insert(name)
                && !self.authorize_topic_name(operation, name, image.topic_by_name(name))
            {
                denied.insert(name);
            }
            checked.shard.world.yield_after(count).await;
        }
        denied
    }

    /// Authorizes an operation on a resource. A denial is counted and audited.
    pub(crate) fn authorize(
        &self,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        let Some(checked) = &self.0 else { return true };
        let allowed = checked.decide(operation, resource, name);
        if !allowed {
            checked.deny(operation, resource, name);
        }
        allowed
    }

    /// Like [`Self::authorize`], but does not audit a denial. Used to filter what a response shows.
    pub(crate) fn is_allowed(
        &self,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        self.0.as_ref().is_none_or(|checked| checked.decide(operation, resource, name))
    }

    /// Authorizes an operation on the cluster.
    pub(crate) fn authorize_cluster(&self, operation: Operation) -> bool {
        self.authorize(operation, ResourceType::Cluster, CLUSTER)
    }

    /// Like [`Self::authorize`], but returns a denial as an API error.
    pub(crate) fn check(
        &self,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Result<(), CommandError> {
        if self.authorize(operation, resource, name) { Ok(()) } else { Err(denied_error(resource)) }
    }

    /// Authorizes idempotent writes, which IdempotentWrite on the cluster or Write on any topic
    /// allows.
    pub(crate) fn authorize_idempotent_write(&self) -> bool {
        let Some(checked) = &self.0 else { return true };
        let subject = checked.subject();
        let allowed = checked.decide(Operation::IdempotentWrite, ResourceType::Cluster, CLUSTER)
            // Probe with a dummy topic name, as Kafka does, to match wildcard ACLs.
            || checked.decide(Operation::Write, ResourceType::Topic, "hardcode")
            || checked.shard.view.acls().allow_any(subject.subject(), Operation::Write, ResourceType::Topic);
        if !allowed {
            checked.deny(Operation::IdempotentWrite, ResourceType::Cluster, CLUSTER);
        }
        allowed
    }

    /// Returns the bit field of operations allowed on a resource (KIP-430), or `i32::MIN` if the
    /// client did not request it.
    pub(crate) fn authorized_operations(
        &self,
        is_requested: bool,
        resource: ResourceType,
        name: &str,
    ) -> i32 {
        if !is_requested {
            return i32::MIN;
        }
        let is_allowed = |operation: &&Operation| self.is_allowed(**operation, resource, name);
        let allowed = resource.operations().iter().filter(is_allowed);
        allowed.map(|operation| 1 << operation.code()).sum()
    }
}

impl AclContext {
    fn subject(&self) -> &Arc<AclSubject> {
        self.caller.decisions.subject.get_or_init(|| {
            let principal = self.caller.principal.to_string();
            let rules = self.shard.config.authorization.as_ref();
            Arc::new(AclSubject::new(principal, self.caller.peer.ip(), rules))
        })
    }

    fn topic(&self, operation: Operation, topic: &Topic) -> bool {
        let DecisionCache { acls, topics, .. } = &self.caller.decisions;
        let current = self.shard.view.acls();
        let are_same = acls.borrow().as_ref().is_some_and(|acls| Rc::ptr_eq(acls, &current));
        if !are_same {
            topics.borrow_mut().clear();
            acls.replace(Some(current));
        }
        let known = topics
            .borrow()
            .get(&(topic.id, operation))
            .and_then(|it| (it.name == topic.name).then_some(it.is_allowed));
        known.unwrap_or_else(|| {
            let allowed = self.decide(operation, ResourceType::Topic, &topic.name);
            let mut topics = topics.borrow_mut();
            if topics.len() >= CACHED_DECISIONS_MAX {
                topics.clear();
            }
            let decision = TopicDecision { name: Rc::clone(&topic.name), is_allowed: allowed };
            topics.insert((topic.id, operation), decision);
            allowed
        })
    }

    fn decide(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        self.subject().is_allowed(&self.shard.view.acls(), operation, resource, name)
    }

    #[cold]
    fn deny(&self, operation: Operation, resource: ResourceType, name: &str) {
        let AclSubject { principal, host, .. } = &**self.subject();
        audit::denied(&self.shard, (principal, host), operation, (resource, name));
    }
}

/// The error code for a denied operation on this resource type.
pub(crate) const fn denied_code(resource: ResourceType) -> ErrorCode {
    match resource {
        ResourceType::Topic => ErrorCode::TopicAuthorizationFailed,
        ResourceType::Group => ErrorCode::GroupAuthorizationFailed,
        ResourceType::Cluster | ResourceType::User => ErrorCode::ClusterAuthorizationFailed,
        ResourceType::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
        ResourceType::DelegationToken => ErrorCode::DelegationTokenAuthorizationFailed,
    }
}

/// Kafka's error message for a denied operation on this resource type.
pub(crate) const fn denied_message(resource: ResourceType) -> &'static str {
    match resource {
        ResourceType::Topic => "Topic authorization failed.",
        ResourceType::Group => "Group authorization failed.",
        ResourceType::Cluster | ResourceType::User => "Cluster authorization failed.",
        ResourceType::TransactionalId => "Transactional Id authorization failed.",
        ResourceType::DelegationToken => "Delegation Token authorization failed.",
    }
}

/// The API error for a denied operation on this resource type.
pub(crate) fn denied_error(resource: ResourceType) -> CommandError {
    CommandError { code: denied_code(resource), message: denied_message(resource).to_owned() }
}

/// The error for ACL requests when authorization is disabled.
pub(crate) fn disabled() -> CommandError {
    let message = "No Authorizer is configured.".to_owned();
    CommandError { code: ErrorCode::SecurityDisabled, message }
}

/// Authorizes describing or altering a resource's configs. Broker and client metrics configs
/// require permission on the cluster.
pub(crate) fn authorize_configs(
    authorizer: &Authorizer,
    operation: Operation,
    kind: i8,
    name: &str,
) -> Result<(), CommandError> {
    match kind {
        resource::TOPIC => authorizer.check(operation, ResourceType::Topic, name),
        resource::GROUP => authorizer.check(operation, ResourceType::Group, name),
        _ => authorizer.check(operation, ResourceType::Cluster, CLUSTER),
    }
}

/// Auto-creates the missing topics that the client may create, and returns the errors for the
/// others. A topic that the client may not describe is not created either.
pub(crate) async fn create_allowed(
    shard: &Rc<Shard>,
    authorizer: &Authorizer,
    client_quotas: Option<&ClientQuotas>,
    mut names: BTreeSet<&str>,
) -> AutoCreateErrors {
    let mut failed = AutoCreateErrors::new();
    if names.is_empty() {
        return failed;
    }
    if authorizer.is_enabled() && topics::is_auto_create_enabled(shard, &shard.view.image()) {
        let has_cluster_permission =
            authorizer.is_allowed(Operation::Create, ResourceType::Cluster, CLUSTER);
        for (count, name) in std::mem::take(&mut names).into_iter().enumerate() {
            shard.world.yield_after(count).await;
            if !authorizer.is_allowed(Operation::Describe, ResourceType::Topic, name) {
                continue;
            }
            if has_cluster_permission
                || authorizer.authorize(Operation::Create, ResourceType::Topic, name)
            {
                names.insert(name);
            } else {
                failed.insert(name.to_owned(), denied_code(ResourceType::Topic));
            }
        }
    }
    names.retain(|name| shard.view.image().topic_id(name).is_none());
    if client_quotas.is_some_and(|it| it.check_mutation_quota(shard.world.now()).is_err()) {
        // Over the mutation quota: the topics are reported as unknown, and the client retries.
        return failed;
    }
    failed.append(&mut create_missing(shard, &names).await);
    let image = shard.view.image();
    let (mut created, mut partitions) = (Vec::new(), 0);
    for (count, name) in names.into_iter().enumerate() {
        if let Some(topic) = image.topic_by_name(name).filter(|_| !failed.contains_key(name)) {
            created.push((name, ErrorCode::None));
            partitions += topic.partitions.len();
        }
        shard.world.yield_after(count).await;
    }
    drop(image);
    if let Some(client_quotas) = client_quotas {
        client_quotas.charge_mutations(shard.world.now(), partitions);
    }
    if let Some(AclContext { caller, .. }) = &authorizer.0 {
        audit::changed_many(shard, caller, "Metadata", created.into_iter()).await;
    }
    failed
}
