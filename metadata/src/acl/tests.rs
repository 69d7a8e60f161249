//! ACL tests: text scenarios with expected results, and random ACLs compared with a simple model.

use proptest::prelude::*;
use proptest::sample::select;

use super::*;

/// Parses an ACL such as `allow User:alice read topic orders`. Use `prefix*` for a prefix, `'*'`
/// for the wildcard, and an optional trailing ` from HOST`.
fn rule(line: &str) -> Acl {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [permission, principal, operation, resource, name, rest @ ..] = &words[..] else {
        panic!("{line:?} is not a valid ACL");
    };
    let (pattern, name) = match name.strip_suffix('*') {
        _ if *name == "'*'" => (Pattern::Literal, ANY),
        Some(prefix) => (Pattern::Prefixed, prefix),
        None => (Pattern::Literal, *name),
    };
    Acl {
        resource: word(ResourceType::ALL, resource),
        pattern,
        name: name.to_owned(),
        entry: AclEntry {
            principal: (*principal).to_owned(),
            host: rest.get(1).unwrap_or(&ANY).to_string(),
            operation: word(Operation::ALL, operation),
            permission: word(Permission::ALL, permission),
        },
    }
}

fn word<T: Copy + fmt::Display>(all: &[T], word: &str) -> T {
    *all.iter().find(|one| one.to_string() == word).unwrap_or_else(|| panic!("{word:?}?"))
}

/// Runs a scenario: ACL lines, followed by checks such as `alice read topic orders: yes`.
fn check(text: &str) {
    let mut acls = Acls::default();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let Some((query, expected)) = line.split_once(": ") else {
            acls.insert(&rule(line));
            continue;
        };
        let words: Vec<&str> = query.split_whitespace().collect();
        let [user, operation, resource, name, rest @ ..] = &words[..] else {
            panic!("{line:?} is not a valid check");
        };
        let principal = format!("User:{user}");
        let subject =
            Subject { principal: &principal, host: rest.get(1).copied().unwrap_or("127.0.0.1") };
        let (operation, resource) =
            (word(Operation::ALL, operation), word(ResourceType::ALL, resource));
        let actual = if *name == "any" {
            if acls.allow_any(subject, operation, resource) { "yes" } else { "no" }
        } else {
            match acls.decide(subject, operation, resource, name) {
                AclDecision::Allowed(_) => "yes",
                AclDecision::Denied(_) => "denied",
                AclDecision::NoMatch => "no",
                AclDecision::NoRule => "no rule",
            }
        };
        assert_eq!(actual, expected, "{line}\nin:\n{text}");
    }
}

#[test]
fn acls_match_literal_prefixed_and_wildcard_names() {
    check(
        "allow User:alice read topic orders
         allow User:bob read topic orders-*
         allow User:carol read topic '*'
         alice read topic orders: yes
         alice read topic orders-eu: no
         alice read topic order: no
         bob read topic orders-eu: yes
         bob read topic orders-: yes
         bob read topic orders: no
         carol read topic anything: yes
         carol read topic '*': yes
         alice read group orders: no rule
         bob read group orders-eu: no rule
         carol read cluster kafka-cluster: no rule",
    );
    // The prefix `*` matches only names that start with an asterisk.
    check(
        "allow User:alice read topic **
         alice read topic orders: no rule
         alice read topic *orders: yes",
    );
}

#[test]
fn deny_overrides_allow() {
    check(
        "allow User:alice read topic orders
         deny User:alice read topic ord*
         allow User:bob all topic '*'
         deny User:bob write topic secret
         deny User:* read topic secret
         alice read topic orders: denied
         bob write topic orders: yes
         bob write topic secret: denied
         bob describe topic secret: yes
         bob read topic secret: denied",
    );
}

#[test]
fn only_allow_acls_imply_other_operations() {
    check(
        "allow User:r read topic t
         allow User:w write topic t
         allow User:d delete topic t
         allow User:a alter topic t
         allow User:c alter-configs topic t
         allow User:n create topic t
         deny User:x read topic t
         allow User:x describe topic t
         deny User:y describe topic t
         allow User:y read topic t
         allow User:z alter cluster kafka-cluster
         r describe topic t: yes
         w describe topic t: yes
         d describe topic t: yes
         a describe topic t: yes
         c describe topic t: no
         c describe-configs topic t: yes
         a describe-configs topic t: no
         n describe topic t: no
         r write topic t: no
         x read topic t: denied
         x describe topic t: yes
         y read topic t: yes
         y describe topic t: denied
         z describe cluster kafka-cluster: yes",
    );
}

#[test]
fn hosts_are_exact_or_any() {
    check(
        "allow User:alice read topic t from 10.0.0.1
         deny User:bob read topic t from 10.0.0.1
         allow User:* read topic t from 10.0.0.3
         allow User:bob read topic t
         alice read topic t from 10.0.0.1: yes
         alice read topic t from 10.0.0.10: no
         alice read topic t from 10.0.0.3: yes
         bob read topic t from 10.0.0.1: denied
         bob read topic t from 10.0.0.2: yes",
    );
}

#[test]
fn allow_any_requires_one_topic_that_is_not_denied() {
    check(
        "allow User:a write topic orders
         allow User:b write topic ord*
         deny User:b write topic orders
         allow User:c write topic orders
         deny User:c write topic ord*
         allow User:d write topic '*'
         deny User:d write topic ord*
         allow User:e all topic x
         deny User:e write topic '*'
         allow User:f read topic '*'
         allow User:g write topic ord*
         deny User:g all topic o*
         allow User:h write group '*'
         a write topic any: yes
         b write topic any: yes
         c write topic any: no
         d write topic any: yes
         e write topic any: no
         f write topic any: no
         g write topic any: no
         h write topic any: no",
    );
}

#[test]
fn filters_match_as_in_kafka() {
    let rules = ["orders", "ord*", "'*'", "other"];
    let rules = rules.map(|name| rule(&format!("allow User:alice read topic {name}")));
    let mut acls = Acls::default();
    rules.iter().for_each(|acl| acls.insert(acl));
    let found = |pattern, name: Option<&str>| {
        let filter = AclFilter { pattern, name: name.map(str::to_owned), ..AclFilter::default() };
        acls.matching(&filter).map(|acl| acl.name).collect::<Vec<_>>()
    };
    assert_eq!(found(PatternFilter::Any, None).len(), 4);
    assert_eq!(found(PatternFilter::Any, Some("ord")), ["ord"]);
    assert_eq!(found(PatternFilter::Only(Pattern::Literal), Some("ord")), [""; 0]);
    assert_eq!(found(PatternFilter::Match, Some("orders")), ["*", "orders", "ord"]);
    assert_eq!(found(PatternFilter::Only(Pattern::Prefixed), None), ["ord"]);
}

pub(crate) fn any_acl() -> BoxedStrategy<Acl> {
    let entry = (select(vec!["User:a", "User:b", "User:*"]), select(vec!["*", "h"]));
    let entry = (entry, select(Operation::ALL), select(Permission::ALL)).prop_map(
        |((principal, host), operation, permission)| AclEntry {
            principal: principal.to_owned(),
            host: host.to_owned(),
            operation,
            permission,
        },
    );
    let kinds = [ResourceType::Topic, ResourceType::Group];
    (select(kinds.to_vec()), select(Pattern::ALL), "[abä*]{1,4}", entry)
        .prop_map(|(resource, pattern, name, entry)| Acl { resource, pattern, name, entry })
        .boxed()
}

proptest! {
    #[test]
    fn decisions_match_a_linear_search(
        rules in prop::collection::vec(any_acl(), 0..40),
        name in "[abä*]{1,5}",
        operation in select(Operation::ALL),
    ) {
        let mut acls = Acls::default();
        rules.iter().for_each(|acl| acls.insert(acl));
        let subject = Subject { principal: "User:a", host: "h" };
        let applicable = rules.iter().filter(|acl| acl.resource == ResourceType::Topic && match acl.pattern {
            Pattern::Literal => acl.name == name || acl.name == "*",
            Pattern::Prefixed => name.starts_with(&acl.name),
        });
        let applicable: Vec<_> = applicable.collect();
        let fits = |permission| applicable.iter().any(|acl| {
            acl.entry.permission == permission && acl.entry.matches_subject(subject) && acl.entry.covers(operation)
        });
        let expected = match (fits(Permission::Deny), fits(Permission::Allow)) {
            (true, _) => "denied",
            (false, true) => "allowed",
            _ if applicable.is_empty() => "no rule",
            _ => "none fits",
        };
        let actual = match acls.decide(subject, operation, ResourceType::Topic, &name) {
            AclDecision::Denied(_) => "denied",
            AclDecision::Allowed(_) => "allowed",
            AclDecision::NoRule => "no rule",
            AclDecision::NoMatch => "none fits",
        };
        prop_assert_eq!(actual, expected);
    }

    #[test]
    fn removing_acls_restores_the_previous_state(
        kept in prop::collection::vec(any_acl(), 0..10),
        temporary in prop::collection::vec(any_acl(), 0..10),
    ) {
        let mut expected = Acls::default();
        kept.iter().for_each(|acl| expected.insert(acl));
        let mut acls = expected.clone();
        let temporary: Vec<_> = temporary.into_iter().filter(|acl| !kept.contains(acl)).collect();
        temporary.iter().for_each(|acl| acls.insert(acl));
        prop_assert!(kept.iter().chain(&temporary).all(|acl| acls.contains(acl)));
        temporary.iter().for_each(|acl| acls.remove(acl));
        prop_assert_eq!(acls.len(), acls.iter().count());
        prop_assert_eq!(acls, expected);
    }
}

#[test]
fn ipv6_hosts_match_in_any_spelling() {
    check(
        "allow User:alice read topic orders
         deny User:alice read topic orders from 2001:db8:0:0:0:0:0:1

         alice read topic orders from 2001:db8::1: denied
         alice read topic orders from 2001:db8::2: yes",
    );
}
