//! Checks whether a subject may perform an operation on at least one resource of a type.

use std::collections::BTreeSet;

use super::{ANY, Acls, Operation, Pattern, Permission, ResourceType, Subject, prefixes};

impl Acls {
    /// Whether `subject` may perform `operation` on at least one resource of this type. Used for
    /// idempotent producers, which request an id before naming a topic.
    ///
    /// As in Kafka, only ACLs for this exact operation or for All are considered, and an allowed
    /// prefix still counts if it is covered only by several denied prefixes together.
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
                        && entry.matches_subject(subject)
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
        let is_not_denied = |name: &str| prefixes(&denied_prefixes, name).is_empty();
        names(Pattern::Literal, Permission::Allow)
            .any(|name| name == ANY || (!denied.contains(name) && is_not_denied(name)))
            || names(Pattern::Prefixed, Permission::Allow).any(is_not_denied)
    }
}
