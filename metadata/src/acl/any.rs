//! Whether somebody may do something with any resource of a kind at all, whatever its name.

use std::collections::BTreeSet;

use super::{ANY, Acls, Operation, Pattern, Permission, ResourceType, Subject, prefixes};

impl Acls {
    /// Whether rules leave `subject` a name with which it may do this. An idempotent producer is asked so: it gets its id
    /// before it names a topic.
    ///
    /// As in Kafka only rules that name the operation count here, or all operations, and a name that several denied prefixes
    /// cover together still counts as left.
    pub fn allow_any(
        &self,
        subject: Subject<'_>,
        operation: Operation,
        resource: ResourceType,
    ) -> bool {
        let names = |pattern, permission| {
            let by_name = self.rules.get(&(resource, pattern)).into_iter().flatten();
            let named = by_name.filter(move |(_, entries)| {
                entries.iter().any(|entry| {
                    entry.permission == permission
                        && entry.is_about(subject)
                        && [operation, Operation::All].contains(&entry.operation)
                })
            });
            named.map(|(name, _)| name.as_str())
        };
        let denied: BTreeSet<&str> = names(Pattern::Literal, Permission::Deny).collect();
        if denied.contains(ANY) {
            return false;
        }
        let denied_prefixes = names(Pattern::Prefixed, Permission::Deny)
            .map(|name| (name.to_owned(), BTreeSet::new()));
        let denied_prefixes = denied_prefixes.collect();
        let is_left = |name: &str| prefixes(&denied_prefixes, name).is_empty();
        names(Pattern::Literal, Permission::Allow)
            .any(|name| name == ANY || (!denied.contains(name) && is_left(name)))
            || names(Pattern::Prefixed, Permission::Allow).any(is_left)
    }
}
