//! A client's identity for ACL checks, in a form that can be sent between shards.

use std::net::IpAddr;

use metadata::acl::{Acls, Operation, ResourceType, Subject, Verdict};

use crate::config::Authorization;

/// A client's principal and host, with the authorizer settings that apply to it.
#[derive(Debug)]
pub(crate) struct Who {
    pub(crate) principal: String,
    pub(crate) host: String,
    is_super: bool,
    /// The value of `allow.everyone.if.no.acl.found`.
    may_without_rule: bool,
}

impl Who {
    pub(crate) fn new(principal: String, from: IpAddr, settings: Option<&Authorization>) -> Self {
        Self {
            is_super: settings.is_some_and(|it| it.super_users.contains(&principal)),
            may_without_rule: settings.is_some_and(|it| it.allow_everyone_if_no_acl_found),
            principal,
            host: from.to_canonical().to_string(),
        }
    }

    pub(crate) fn subject(&self) -> Subject<'_> {
        Subject { principal: &self.principal, host: &self.host }
    }

    /// Returns true if `acls` allow the operation.
    pub(crate) fn may(
        &self,
        acls: &Acls,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        self.is_super
            || match acls.decide(self.subject(), operation, resource, name) {
                Verdict::Allowed(_) => true,
                Verdict::Denied(_) | Verdict::NoneFits => false,
                Verdict::NoRule => self.may_without_rule,
            }
    }
}
