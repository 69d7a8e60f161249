//! Kafka ACL requests: DescribeAcls, CreateAcls and DeleteAcls.

use metadata::acl::{Acl, AclEntry, AclFilter, Operation, Pattern, Permission, ResourceType};
use protocol::kafka::create_acls::{AclCreation, CreateAclsRequest};
use protocol::kafka::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use protocol::kafka::describe_acls::DescribeAclsRequest;

use super::super::ClientError;
use super::{KafkaConnection, Reply, check_error_code};

/// The wire code that matches any value in a filter.
const ANY: i8 = 1;

impl KafkaConnection {
    /// Lists the ACLs that match `filter`.
    pub(crate) async fn list_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, ClientError> {
        self.list_acls_up_to(filter, usize::MAX).await
    }

    /// Fails if the result would exceed `bytes_max`. It repeats the names that a response has once.
    pub(super) async fn list_acls_up_to(
        &self,
        filter: &AclFilter,
        bytes_max: usize,
    ) -> Result<Vec<Acl>, ClientError> {
        let request = DescribeAclsRequest {
            resource_type_filter: filter.resource.map_or(ANY, ResourceType::code),
            resource_name_filter: filter.name.as_deref(),
            pattern_type_filter: filter.pattern.code(),
            principal_filter: filter.principal.as_deref(),
            host_filter: filter.host.as_deref(),
            operation: filter.operation.map_or(ANY, Operation::code),
            permission_type: filter.permission.map_or(ANY, Permission::code),
        };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        let sizes = body
            .resources
            .iter()
            .map(|it| it.acls.len() * (size_of::<Acl>() + it.resource_name.len()));
        if sizes.sum::<usize>() > bytes_max {
            return Err(ClientError::Config(format!("the ACLs take more than {bytes_max} bytes")));
        }
        let mut acls = Vec::new();
        for resource in &body.resources {
            for acl in &resource.acls {
                let head = (resource.resource_type, resource.pattern_type, resource.resource_name);
                let tail = (acl.principal, acl.host, acl.operation, acl.permission_type);
                acls.push(self.acl(head, tail)?);
            }
        }
        Ok(acls)
    }

    /// Creates ACLs.
    pub(crate) async fn create_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        let creations = acls.iter().map(creation).collect();
        let reply = self.shared.call(&CreateAclsRequest { creations }).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let mut results = body.results.iter();
        results.try_for_each(|result| check_error_code(result.error_code, result.error_message))
    }

    /// Deletes the ACLs that match any of `filters`.
    pub(crate) async fn delete_acls(&self, filters: &[AclFilter]) -> Result<Vec<Acl>, ClientError> {
        let mut wire_filters = Vec::with_capacity(filters.len());
        for filter in filters {
            wire_filters.push(DeleteAclsFilter {
                resource_type_filter: filter.resource.map_or(ANY, ResourceType::code),
                resource_name_filter: filter.name.as_deref(),
                pattern_type_filter: filter.pattern.code(),
                principal_filter: filter.principal.as_deref(),
                host_filter: filter.host.as_deref(),
                operation: filter.operation.map_or(ANY, Operation::code),
                permission_type: filter.permission.map_or(ANY, Permission::code),
            });
        }
        let reply = self.shared.call(&DeleteAclsRequest { filters: wire_filters }).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let mut removed = Vec::new();
        for result in &body.filter_results {
            check_error_code(result.error_code, result.error_message)?;
            for acl in &result.matching_acls {
                check_error_code(acl.error_code, acl.error_message)?;
                let head = (acl.resource_type, acl.pattern_type, acl.resource_name);
                let tail = (acl.principal, acl.host, acl.operation, acl.permission_type);
                removed.push(self.acl(head, tail)?);
            }
        }
        Ok(removed)
    }

    /// Converts an ACL from its wire fields: (resource type, pattern type, name) and (principal,
    /// host, operation, permission).
    fn acl(
        &self,
        (resource, pattern, name): (i8, i8, &str),
        (principal, host, operation, permission): (&str, &str, i8, i8),
    ) -> Result<Acl, ClientError> {
        let acl = || {
            Some(Acl {
                resource: ResourceType::new(resource)?,
                pattern: Pattern::new(pattern)?,
                name: name.to_owned(),
                entry: AclEntry {
                    principal: principal.to_owned(),
                    host: host.to_owned(),
                    operation: Operation::new(operation)?,
                    permission: Permission::new(permission)?,
                },
            })
        };
        acl().ok_or_else(|| {
            self.channel()
                .malformed("an ACL has an unknown resource type, pattern, operation or permission")
                .into()
        })
    }
}

fn creation(acl: &Acl) -> AclCreation<'_> {
    AclCreation {
        resource_type: acl.resource.code(),
        resource_name: &acl.name,
        resource_pattern_type: acl.pattern.code(),
        principal: &acl.entry.principal,
        host: &acl.entry.host,
        operation: acl.entry.operation.code(),
        permission_type: acl.entry.permission.code(),
    }
}
