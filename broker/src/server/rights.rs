//! What the sender of a request may do: the cluster's rules, decided once for each topic and connection.
//!
//! `serve!` in `server/kafka.rs` gives every handler the [`Rights`] of its caller, unless the API's row says that it is
//! free. Without `authorization` in the configuration everybody may do everything, and that costs a comparison.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use metadata::acl::{Acls, CLUSTER, Operation, ResourceType};
use metadata::control::Refusal;
use metadata::{Image, Topic};
use protocol::{ErrorCode, TopicId};
use runtime::Map;

use crate::controller::configs::resource;
use crate::controller::topics::{self, Failed, create_missing};
use crate::server::account::Account;
use crate::server::audit;
use crate::server::caller::Caller;
use crate::shard::Shard;
use crate::shard::who::Who;

/// Decisions about topics that a connection remembers; beyond that it begins anew.
const REMEMBERED_MAX: usize = 4_096;

/// What somebody may do, by the rules that counted when the request arrived.
#[derive(Clone)]
pub(crate) struct Rights(Option<Checked>);

/// Who asks, and by which rules.
#[derive(Clone)]
struct Checked {
    shard: Rc<Shard>,
    caller: Rc<Caller>,
    acls: Rc<Acls>,
}

/// What a caller carries along, so that the next request need not decide again.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    who: OnceCell<Arc<Who>>,
    /// The rules by which `topics` were decided: a change makes new ones.
    acls: RefCell<Option<Rc<Acls>>>,
    topics: RefCell<Map<(TopicId, Operation), bool>>,
}

impl Rights {
    /// Those of a caller, as of now.
    pub(crate) fn of(shard: &Rc<Shard>, caller: &Rc<Caller>) -> Self {
        let checked = shard.config.authorization.as_ref().map(|_| Checked {
            shard: Rc::clone(shard),
            caller: Rc::clone(caller),
            acls: shard.view.acls(),
        });
        Self(checked)
    }

    /// Those of somebody who may do everything: another broker of the cluster that has proven to be one.
    pub(crate) const fn all() -> Self {
        Self(None)
    }

    /// Whether there are rules at all.
    pub(crate) fn are_checked(&self) -> bool {
        self.0.is_some()
    }

    /// Who it is, for what another shard decides; `None` if he may do everything.
    pub(crate) fn who(&self) -> Option<Arc<Who>> {
        self.0.as_ref().map(|checked| Arc::clone(checked.who()))
    }

    /// Whether a topic may be used so.
    pub(crate) fn topic(&self, operation: Operation, topic: &Topic) -> bool {
        let Some(checked) = &self.0 else { return true };
        let may = checked.topic(operation, topic);
        if !may {
            checked.refuse(operation, ResourceType::Topic, &topic.name);
        }
        may
    }

    /// Whether a topic is listed: nobody tried anything that he may not.
    pub(crate) fn sees_topic(&self, topic: &Topic) -> bool {
        self.0.as_ref().is_none_or(|checked| checked.topic(Operation::Describe, topic))
    }

    /// The same for a topic that a client names, whether it is there or not: who is refused does not learn which. An id that
    /// nobody has, for which clients send no name, is no secret.
    pub(crate) fn named(
        &self,
        operation: Operation,
        name: &str,
        known: Option<&Rc<Topic>>,
    ) -> bool {
        match known {
            Some(topic) => self.topic(operation, topic),
            None => name.is_empty() || self.may(operation, ResourceType::Topic, name),
        }
    }

    /// The same by id; one that nobody has is no secret.
    pub(crate) fn id(&self, operation: Operation, image: &Image, topic: TopicId) -> bool {
        self.0.is_none() || image.topic(topic).is_none_or(|topic| self.topic(operation, topic))
    }

    /// Those of the named topics that may not be used so. Nobody who is refused learns whether they are there.
    pub(crate) fn refused<'a>(
        &self,
        operation: Operation,
        image: &Image,
        names: impl Iterator<Item = &'a str>,
    ) -> BTreeSet<&'a str> {
        if self.0.is_none() {
            return BTreeSet::new();
        }
        let distinct: BTreeSet<&str> = names.collect();
        let may = |name: &&str| self.named(operation, name, image.topic_by_name(name));
        distinct.into_iter().filter(|name| !may(name)).collect()
    }

    /// Whether something may be done. A refusal is counted and noted.
    pub(crate) fn may(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        let Some(checked) = &self.0 else { return true };
        let may = checked.decide(operation, resource, name);
        if !may {
            checked.refuse(operation, resource, name);
        }
        may
    }

    /// The same where it only decides what is listed or said: nobody tried anything that he may not.
    pub(crate) fn sees(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        self.0.as_ref().is_none_or(|checked| checked.decide(operation, resource, name))
    }

    /// Whether something may be done with the cluster.
    pub(crate) fn cluster(&self, operation: Operation) -> bool {
        self.may(operation, ResourceType::Cluster, CLUSTER)
    }

    /// The same as a result: what is refused is told so.
    pub(crate) fn check(
        &self,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Result<(), Refusal> {
        if self.may(operation, resource, name) { Ok(()) } else { Err(refusal(resource)) }
    }

    /// Whether records may be written by an idempotent producer: by whoever may write to any topic at all.
    pub(crate) fn idempotent(&self) -> bool {
        let Some(checked) = &self.0 else { return true };
        let who = checked.who();
        let may = checked.decide(Operation::IdempotentWrite, ResourceType::Cluster, CLUSTER)
            // A name that no rule is about, unless it is about many.
            || checked.decide(Operation::Write, ResourceType::Topic, "hardcode")
            || checked.acls.allow_any(who.subject(), Operation::Write, ResourceType::Topic);
        if !may {
            checked.refuse(Operation::IdempotentWrite, ResourceType::Cluster, CLUSTER);
        }
        may
    }

    /// All that may be done with something, as bits (KIP-430), or the number that says that the client did not ask.
    pub(crate) fn operations(&self, asked: bool, resource: ResourceType, name: &str) -> i32 {
        if !asked {
            return i32::MIN;
        }
        let may = |operation: &&Operation| self.sees(**operation, resource, name);
        let allowed = resource.operations().iter().filter(may);
        allowed.map(|operation| 1 << operation.code()).sum()
    }
}

impl Checked {
    fn who(&self) -> &Arc<Who> {
        self.caller.decisions.who.get_or_init(|| {
            let principal = self.caller.principal.to_string();
            let rules = self.shard.config.authorization.as_ref();
            Arc::new(Who::new(principal, self.caller.peer.ip(), rules))
        })
    }

    fn topic(&self, operation: Operation, topic: &Topic) -> bool {
        let Decisions { acls, topics, .. } = &self.caller.decisions;
        let are_same = acls.borrow().as_ref().is_some_and(|acls| Rc::ptr_eq(acls, &self.acls));
        if !are_same {
            topics.borrow_mut().clear();
            acls.replace(Some(Rc::clone(&self.acls)));
        }
        let known = topics.borrow().get(&(topic.id, operation)).copied();
        known.unwrap_or_else(|| {
            let may = self.decide(operation, ResourceType::Topic, &topic.name);
            let mut topics = topics.borrow_mut();
            if topics.len() >= REMEMBERED_MAX {
                topics.clear();
            }
            topics.insert((topic.id, operation), may);
            may
        })
    }

    fn decide(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        self.who().may(&self.acls, operation, resource, name)
    }

    #[cold]
    fn refuse(&self, operation: Operation, resource: ResourceType, name: &str) {
        let Who { principal, host, .. } = &**self.who();
        audit::refused(&self.shard, (principal, host), operation, (resource, name));
    }
}

/// What is answered to who may not do something with a resource of this kind.
pub(crate) const fn code(resource: ResourceType) -> ErrorCode {
    match resource {
        ResourceType::Topic => ErrorCode::TopicAuthorizationFailed,
        ResourceType::Group => ErrorCode::GroupAuthorizationFailed,
        ResourceType::Cluster | ResourceType::User => ErrorCode::ClusterAuthorizationFailed,
        ResourceType::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
        ResourceType::DelegationToken => ErrorCode::DelegationTokenAuthorizationFailed,
    }
}

/// The same in Kafka's words.
pub(crate) const fn words(resource: ResourceType) -> &'static str {
    match resource {
        ResourceType::Topic => "Topic authorization failed.",
        ResourceType::Group => "Group authorization failed.",
        ResourceType::Cluster | ResourceType::User => "Cluster authorization failed.",
        ResourceType::TransactionalId => "Transactional Id authorization failed.",
        ResourceType::DelegationToken => "Delegation Token authorization failed.",
    }
}

/// Both together.
pub(crate) fn refusal(resource: ResourceType) -> Refusal {
    Refusal { code: code(resource), message: words(resource).to_owned() }
}

/// What is answered to who asks for rules where none are kept.
pub(crate) fn disabled() -> Refusal {
    let message = "No Authorizer is configured.".to_owned();
    Refusal { code: ErrorCode::SecurityDisabled, message }
}

/// Whether configs of a resource may be described or altered. Those of brokers and of clients' metrics belong to the cluster.
pub(crate) fn may_configure(
    rights: &Rights,
    operation: Operation,
    kind: i8,
    name: &str,
) -> Result<(), Refusal> {
    match kind {
        resource::TOPIC => rights.check(operation, ResourceType::Topic, name),
        resource::GROUP => rights.check(operation, ResourceType::Group, name),
        _ => rights.check(operation, ResourceType::Cluster, CLUSTER),
    }
}

/// Creates missing topics on first use, as far as the client may; says of the others why they are not there. Who may not even
/// describe a topic does not create it either.
pub(crate) async fn create_allowed(
    shard: &Rc<Shard>,
    rights: &Rights,
    account: Option<&Account>,
    mut names: BTreeSet<&str>,
) -> Failed {
    let mut failed = Failed::new();
    if names.is_empty() {
        return failed;
    }
    if rights.are_checked() && topics::creates_on_use(shard, &shard.view.image()) {
        let may_all = rights.sees(Operation::Create, ResourceType::Cluster, CLUSTER);
        names.retain(|name| {
            if !rights.sees(Operation::Describe, ResourceType::Topic, name) {
                return false;
            }
            let may = may_all || rights.may(Operation::Create, ResourceType::Topic, name);
            if !may {
                failed.insert((*name).to_owned(), code(ResourceType::Topic));
            }
            may
        });
    }
    names.retain(|name| shard.view.image().topic_id(name).is_none());
    if account.is_some_and(|it| it.may_change(shard.world.now()).is_err()) {
        // They stay unknown, and clients ask again.
        return failed;
    }
    failed.extend(create_missing(shard, &names).await);
    let image = shard.view.image();
    names.retain(|name| image.topic_id(name).is_some() && !failed.contains_key(*name));
    if let Some(account) = account {
        let made = names.iter().filter_map(|name| image.topic_by_name(name));
        account.changed(shard.world.now(), made.map(|it| it.partitions.len()).sum());
    }
    if let Some(Checked { caller, .. }) = &rights.0 {
        audit::changed(
            shard,
            caller,
            "Metadata",
            names.iter().map(|name| (*name, ErrorCode::None)),
        );
    }
    failed
}
