//! Fuzzes ACLs with arbitrary resource names. The authorization result must match a linear search
//! over all ACLs, and filters must match the expected ACLs.
#![no_main]

use libfuzzer_sys::fuzz_target;
use metadata::acl::{
    Acl, AclDecision, AclEntry, AclFilter, Acls, Operation, Pattern, PatternFilter, Permission,
    ResourceType, Subject,
};

const PRINCIPALS: [&str; 3] = ["User:a", "User:b", "User:*"];
const HOSTS: [&str; 2] = ["*", "h"];
const SUBJECT: Subject<'static> = Subject { principal: "User:a", host: "h" };

fn pick<T: Copy>(of: &[T], by: u8) -> T {
    of[usize::from(by) % of.len()]
}

/// Parses an ACL from one input line: two selector bytes followed by the resource name.
fn parse_acl(line: &[u8]) -> Option<Acl> {
    let (&[kind, subject_selector], name) = line.split_first_chunk()?;
    Some(Acl {
        resource: pick(&[ResourceType::Topic, ResourceType::Group], kind),
        pattern: pick(Pattern::ALL, kind >> 1),
        name: std::str::from_utf8(name).ok()?.to_owned(),
        entry: AclEntry {
            principal: pick(&PRINCIPALS, subject_selector).to_owned(),
            host: pick(&HOSTS, subject_selector >> 2).to_owned(),
            operation: pick(Operation::ALL, kind >> 2),
            permission: pick(Permission::ALL, subject_selector >> 3),
        },
    })
}

/// Reference implementation: whether `acl` applies to the test subject and `operation`.
fn applies_to(acl: &Acl, operation: Operation) -> bool {
    let entry = &acl.entry;
    let implied = entry.permission == Permission::Allow && entry.operation.implies(operation);
    ["User:a", "User:*"].contains(&&*entry.principal)
        && (implied || [operation, Operation::All].contains(&entry.operation))
}

fuzz_target!(|input: &[u8]| {
    let Some((&[operation, mode], rest)) = input.split_first_chunk() else { return };
    let mut lines = rest.split(|byte| *byte == b'\n');
    let Some(name) = lines.next().and_then(|it| std::str::from_utf8(it).ok()) else { return };
    let rules: Vec<Acl> = lines.filter_map(parse_acl).collect();
    let mut acls = Acls::default();
    rules.iter().for_each(|acl| acls.insert(acl));

    let (operation, resource) = (pick(Operation::ALL, operation), ResourceType::Topic);
    let matches_resource = |acl: &&Acl| match acl.pattern {
        _ if acl.resource != resource => false,
        Pattern::Literal => acl.name == name || acl.name == "*",
        Pattern::Prefixed => name.starts_with(&acl.name),
    };
    let applicable: Vec<&Acl> = rules.iter().filter(matches_resource).collect();
    let has_permission = |permission| {
        applicable.iter().any(|it| it.entry.permission == permission && applies_to(it, operation))
    };
    match acls.decide(SUBJECT, operation, resource, name) {
        AclDecision::Denied(by) => {
            assert!(has_permission(Permission::Deny) && acls.contains(&by.to_acl(resource)))
        }
        AclDecision::Allowed(by) => {
            assert!(
                !has_permission(Permission::Deny)
                    && has_permission(Permission::Allow)
                    && acls.contains(&by.to_acl(resource))
            );
        }
        AclDecision::NoMatch => assert!(
            !applicable.is_empty()
                && !has_permission(Permission::Deny)
                && !has_permission(Permission::Allow)
        ),
        AclDecision::NoRule => assert!(applicable.is_empty()),
    }
    let _any = acls.allow_any(SUBJECT, operation, resource);

    let pattern = PatternFilter::new((mode % 4 + 1) as i8).expect("pattern types 1 to 4 are valid");
    let filter = AclFilter {
        resource: Some(resource),
        pattern,
        name: Some(name.into()),
        ..AclFilter::default()
    };
    let found: Vec<Acl> = acls.matching(&filter).collect();
    if pattern == PatternFilter::Match {
        assert!(
            applicable.iter().all(|acl| found.contains(acl))
                && found.iter().all(|acl| applicable.contains(&acl))
        );
    }
    found.iter().for_each(|acl| acls.remove(acl));
    assert!(acls.matching(&filter).next().is_none());
    assert_eq!(acls.len(), acls.iter().count());
});
