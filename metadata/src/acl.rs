//! Rules that say who may do what (Kafka's ACLs), and how they decide.
//!
//! Any rule that denies wins over any that allows, whatever their patterns are. A rule that allows to read, write,
//! delete or alter allows to describe as well, and one that allows to alter configs, to describe them; one that denies
//! denies only what it names. A literal `*` means every name; a *prefix* `*` means names that begin with an asterisk.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;

mod any;
mod fields;
mod filter;
mod host;

pub use filter::{AclFilter, PatternFilter};
pub use host::AddressRange;

/// Names every resource of a kind, every host, and after `User:` every user.
pub const ANY: &str = "*";
/// The only resource of the kind [`ResourceType::Cluster`].
pub const CLUSTER: &str = "kafka-cluster";
/// Whom a rule about everybody names.
const EVERYBODY: &str = "User:*";

/// Gives an enum Kafka's number for each variant, and the word that Kafka's tools have for it.
macro_rules! numbered {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $code:literal $variant:ident $word:literal;)* }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $($(#[$doc])* $variant,)*
        }

        impl $name {
            /// All there are, by number.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Kafka's number.
            pub const fn code(self) -> i8 {
                match self {
                    $(Self::$variant => $code,)*
                }
            }

            /// What a number stands for; `None` if it stands for none of these.
            pub const fn new(code: i8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// The word for it, as people type it.
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)*
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str(self.word())
            }
        }
    };
}

numbered! {
    /// What kinds of things rules are about.
    ResourceType {
        /// A topic and its records.
        2 Topic "topic";
        /// A consumer group, of whatever protocol.
        3 Group "group";
        /// The cluster as a whole.
        4 Cluster "cluster";
        /// A transactional id.
        5 TransactionalId "transactional-id";
        /// A delegation token.
        6 DelegationToken "delegation-token";
        /// A user.
        7 User "user";
    }
}

numbered! {
    /// What somebody may want to do.
    Operation {
        /// Everything.
        2 All "all";
        /// Read records; be a member of a group.
        3 Read "read";
        /// Write records; use a transactional id.
        4 Write "write";
        /// Create topics.
        5 Create "create";
        /// Delete.
        6 Delete "delete";
        /// Change.
        7 Alter "alter";
        /// Know that it is there, and what it is like.
        8 Describe "describe";
        /// What brokers do among themselves.
        9 ClusterAction "cluster-action";
        /// Read configs.
        10 DescribeConfigs "describe-configs";
        /// Change configs.
        11 AlterConfigs "alter-configs";
        /// Write as an idempotent producer. Whoever may write to any topic may do that, too.
        12 IdempotentWrite "idempotent-write";
        /// Create delegation tokens.
        13 CreateTokens "create-tokens";
        /// List delegation tokens.
        14 DescribeTokens "describe-tokens";
        /// Take part in transactions that others coordinate.
        15 TwoPhaseCommit "two-phase-commit";
    }
}

numbered! {
    /// What a rule says.
    Permission {
        /// No, whatever other rules say.
        2 Deny "deny";
        /// Yes, if no rule denies.
        3 Allow "allow";
    }
}

numbered! {
    /// How the name in a rule is meant.
    Pattern {
        /// Exactly this name, or every name if it is `*`.
        3 Literal "literal";
        /// Every name that begins so.
        4 Prefixed "prefixed";
    }
}

/// One rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    /// What kind of thing it is about.
    pub resource: ResourceType,
    /// How the name is meant.
    pub pattern: Pattern,
    /// The name, or how names begin.
    pub name: String,
    /// Who, what and whether.
    pub entry: Entry,
}

/// What a rule says about a resource.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    /// Whom it is about, such as `User:alice`; `User:*` is everybody.
    pub principal: String,
    /// The client's IP address, a range of addresses in CIDR notation, or `*` for any.
    pub host: String,
    /// What they want to do.
    pub operation: Operation,
    /// Whether they may.
    pub permission: Permission,
}

/// Who wants to do something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subject<'a> {
    /// Such as `User:alice`.
    pub principal: &'a str,
    /// The address they connect from.
    pub host: &'a str,
}

/// What rules come to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// This rule denies it.
    Denied(Found<'a>),
    /// This rule allows it, and none denies it.
    Allowed(Found<'a>),
    /// There are rules about the resource, and none of them is about this.
    NoneFits,
    /// There is no rule about the resource at all.
    NoRule,
}

/// A rule that was found for a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Found<'a> {
    /// How its name is meant.
    pub pattern: Pattern,
    /// Its name.
    pub name: &'a str,
    /// What it says.
    pub entry: &'a Entry,
}

/// Rules about resources of one kind, and with names of one kind, by name.
type ByName = BTreeMap<String, BTreeSet<Entry>>;

/// All rules of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Acls {
    /// Without empty sets, so that equal rules are equal.
    rules: BTreeMap<(ResourceType, Pattern), ByName>,
    count: usize,
}

impl Acls {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Every rule, in an order that is always the same.
    pub fn iter(&self) -> impl Iterator<Item = Acl> {
        self.rules.iter().flat_map(|(&(resource, pattern), by_name)| {
            by_name.iter().flat_map(move |(name, entries)| {
                entries.iter().map(move |entry| Acl {
                    resource,
                    pattern,
                    name: name.clone(),
                    entry: entry.clone(),
                })
            })
        })
    }

    /// Whether this very rule is there.
    pub fn contains(&self, acl: &Acl) -> bool {
        let by_name = self.rules.get(&(acl.resource, acl.pattern));
        let entries = by_name.and_then(|by_name| by_name.get(&acl.name));
        entries.is_some_and(|entries| entries.contains(&acl.entry))
    }

    /// Adds a rule; nothing happens if it is there.
    pub fn insert(&mut self, acl: &Acl) {
        let by_name = self.rules.entry((acl.resource, acl.pattern)).or_default();
        let is_new = by_name.entry(acl.name.clone()).or_default().insert(acl.entry.clone());
        self.count += usize::from(is_new);
    }

    /// Removes a rule; nothing happens if it is not there.
    pub fn remove(&mut self, acl: &Acl) {
        let key = (acl.resource, acl.pattern);
        let Some(by_name) = self.rules.get_mut(&key) else { return };
        let Some(entries) = by_name.get_mut(&acl.name) else { return };
        self.count -= usize::from(entries.remove(&acl.entry));
        if entries.is_empty() {
            by_name.remove(&acl.name);
        }
        if by_name.is_empty() {
            self.rules.remove(&key);
        }
    }

    /// What the rules say to somebody who wants to do something with the resource of this name.
    pub fn decide(
        &self,
        subject: Subject<'_>,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Verdict<'_> {
        let mut verdict = Verdict::NoRule;
        for (pattern, name, entries) in self.about(resource, name) {
            for entry in entries {
                let found = Found { pattern, name, entry };
                match entry.permission {
                    _ if !entry.is_about(subject) || !entry.covers(operation) => {}
                    Permission::Deny => return Verdict::Denied(found),
                    Permission::Allow if matches!(verdict, Verdict::Allowed(_)) => {}
                    Permission::Allow => verdict = Verdict::Allowed(found),
                }
            }
            if verdict == Verdict::NoRule {
                verdict = Verdict::NoneFits;
            }
        }
        verdict
    }

    /// The rules whose pattern fits a name.
    fn about(
        &self,
        resource: ResourceType,
        name: &str,
    ) -> impl Iterator<Item = (Pattern, &str, &BTreeSet<Entry>)> {
        let named = |pattern| self.rules.get(&(resource, pattern));
        let of_any = (name != ANY).then_some(ANY);
        let literal = named(Pattern::Literal).into_iter().flat_map(move |by_name| {
            let exactly = by_name.get_key_value(name);
            exactly.into_iter().chain(of_any.and_then(|any| by_name.get_key_value(any)))
        });
        let prefixed = named(Pattern::Prefixed).map(|by_name| prefixes(by_name, name));
        let literal = literal.map(|(name, entries)| (Pattern::Literal, name.as_str(), entries));
        let prefixed = prefixed.into_iter().flatten();
        literal.chain(prefixed.map(|(name, entries)| (Pattern::Prefixed, name, entries)))
    }
}

/// Those whose key is how `name` begins, the longest first. Looks at few others, however long the name is.
fn prefixes<'a>(by_name: &'a ByName, name: &str) -> Vec<(&'a str, &'a BTreeSet<Entry>)> {
    let mut found = Vec::new();
    let mut last = Bound::Included(name);
    while let Some((key, entries)) = by_name.range::<str, _>((Bound::Unbounded, last)).next_back() {
        let common = key.bytes().zip(name.bytes()).take_while(|(one, other)| one == other).count();
        last = if common == key.len() {
            found.push((key.as_str(), entries));
            Bound::Excluded(key.as_str())
        } else {
            // Whatever lies between the two begins otherwise.
            Bound::Included(&name[..name.floor_char_boundary(common)])
        };
    }
    found
}

impl Entry {
    /// Whether it is about somebody.
    fn is_about(&self, subject: Subject<'_>) -> bool {
        (self.principal == subject.principal || self.principal == EVERYBODY)
            && (self.host == ANY || host::matches(&self.host, subject.host))
    }

    /// Whether it says anything about an operation.
    fn covers(&self, operation: Operation) -> bool {
        self.operation == Operation::All
            || self.operation == operation
            || (self.permission == Permission::Allow && self.operation.implies(operation))
    }
}

impl Operation {
    /// Whether who may do this may also do the other.
    pub const fn implies(self, other: Self) -> bool {
        match other {
            Self::Describe => matches!(self, Self::Read | Self::Write | Self::Delete | Self::Alter),
            Self::DescribeConfigs => matches!(self, Self::AlterConfigs),
            _ => false,
        }
    }
}

impl ResourceType {
    /// What can be allowed or denied on it, in the order of numbers.
    pub const fn operations(self) -> &'static [Operation] {
        use Operation::{
            Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, Describe,
            DescribeConfigs, DescribeTokens, IdempotentWrite, Read, TwoPhaseCommit, Write,
        };
        match self {
            Self::Topic => {
                &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
            }
            Self::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Cluster => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            Self::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            Self::DelegationToken => &[Describe],
            Self::User => &[CreateTokens, DescribeTokens],
        }
    }
}

impl fmt::Display for Acl {
    /// As in `allow User:alice write on topic orders`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resource, pattern, name, entry } = self;
        let Entry { principal, host, operation, permission } = entry;
        write!(formatter, "{permission} {principal} {operation} on {resource}")?;
        match pattern {
            Pattern::Prefixed => write!(formatter, "s that begin with {name}")?,
            Pattern::Literal if name == ANY => formatter.write_str("s, all of them")?,
            Pattern::Literal => write!(formatter, " {name}")?,
        }
        if host == ANY { Ok(()) } else { write!(formatter, " from {host}") }
    }
}

impl Found<'_> {
    /// The whole rule; `resource` is what was asked about.
    pub fn to_acl(self, resource: ResourceType) -> Acl {
        let Self { pattern, name, entry } = self;
        Acl { resource, pattern, name: name.to_owned(), entry: entry.clone() }
    }
}

#[cfg(test)]
pub(crate) mod tests;
