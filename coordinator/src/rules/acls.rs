//! Handles CreateAcls and DeleteAcls.

use metadata::acl::{ACLS_PER_REQUEST, ANY, Acl, AclFilter, AddressRange, CLUSTER, ResourceType};
use metadata::record::Record;
use protocol::ErrorCode;

use super::{CommandError, Draft};

/// The maximum number of ACLs in a cluster. Every shard of every broker holds all of them.
pub const ACLS_MAX: usize = 100_000;
/// The maximum length of an ACL's name, principal or host, in bytes.
const TEXT_BYTES_MAX: usize = 4_096;
/// The maximum total size of the ACLs that one request deletes, in bytes, because the reply lists
/// them all.
const REMOVED_BYTES_MAX: usize = 2 << 20;

impl Draft<'_> {
    pub(super) fn create_acls(&mut self, acls: &[Acl]) -> Vec<Result<(), CommandError>> {
        if acls.len() > ACLS_PER_REQUEST {
            return vec![Err(CommandError::too_many_acls()); acls.len()];
        }
        acls.iter().map(|acl| self.create_acl(acl)).collect()
    }

    pub(super) fn create_acl(&mut self, acl: &Acl) -> Result<(), CommandError> {
        check(acl)?;
        if !self.image.links().owners_of(acl).is_empty() {
            self.add_link_record(metadata::links::LinkRecord::AclOwners(acl.clone(), Vec::new()));
        }
        if self.image.acls().contains(acl) {
            return Ok(());
        }
        if self.image.acls().len() >= ACLS_MAX {
            let message = format!("A cluster has at most {ACLS_MAX} ACLs.");
            return Err(CommandError::new(ErrorCode::PolicyViolation, message));
        }
        self.add_record(Record::AclAdded(acl.clone()));
        Ok(())
    }

    /// Returns the ACLs that each filter deleted. An ACL that matches several filters is reported
    /// for the first.
    pub(super) fn delete_acls(
        &mut self,
        filters: &[AclFilter],
    ) -> Vec<Result<Vec<Acl>, CommandError>> {
        let (mut count, mut bytes) = (0, 0);
        let one = |filter: &AclFilter| {
            let found: Vec<Acl> = self.image.acls().matching(filter).collect();
            count += found.len();
            bytes += found.iter().map(bytes_of).sum::<usize>();
            if count > ACLS_PER_REQUEST || bytes > REMOVED_BYTES_MAX {
                return Err(CommandError::too_many_acls());
            }
            found.iter().for_each(|acl| self.add_record(Record::AclRemoved(acl.clone())));
            Ok(found)
        };
        filters.iter().map(one).collect()
    }
}

fn bytes_of(acl: &Acl) -> usize {
    32 + acl.name.len() + acl.entry.principal.len() + acl.entry.host.len()
}

fn check(acl: &Acl) -> Result<(), CommandError> {
    let reject = |message: &str| Err(CommandError::new(ErrorCode::InvalidRequest, message));
    let principal = &acl.entry.principal;
    if acl.resource == ResourceType::Cluster && acl.name != CLUSTER {
        return reject("The only valid name for the CLUSTER resource is kafka-cluster");
    }
    if acl.name.is_empty() {
        return reject("Invalid empty resource name");
    }
    if !principal.contains(':') {
        return reject(&format!(
            "Could not parse principal from `{principal}` (no colon is present separating the principal type from the \
             principal name)"
        ));
    }
    // Kafka stores the following too, but no client can match them: a DENY would have no effect.
    if principal.strip_prefix("User:").is_none_or(str::is_empty) {
        return reject("The principal of an ACL must be 'User:NAME' or 'User:*'.");
    }
    if acl.entry.host != ANY && AddressRange::parse(&acl.entry.host).is_none() {
        return reject(
            "The host of an ACL must be an IP address, a range in CIDR notation or '*'.",
        );
    }
    if [&acl.name, principal, &acl.entry.host].iter().any(|text| text.len() > TEXT_BYTES_MAX) {
        return reject("A name in the ACL is too long.");
    }
    Ok(())
}
