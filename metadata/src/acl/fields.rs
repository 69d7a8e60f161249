//! The binary encoding of ACLs in the metadata log and in controller commands.

use super::{
    Acl, AclEntry, AclFilter, Operation, Pattern, PatternFilter, Permission, ResourceType,
};
use crate::fields::{DecodeError, Field, Fields};

/// Encodes each listed enum as its one-byte Kafka code.
macro_rules! codes {
    ($($type:ident)*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                self.code().put(out);
            }

            fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
                Self::new(fields.take(name)?).ok_or(DecodeError::Invalid(name))
            }
        }
    )*};
}

codes! { ResourceType Operation Permission Pattern PatternFilter }

impl Field for Acl {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { resource, pattern, name, entry } = self;
        resource.put(out);
        pattern.put(out);
        name.put(out);
        let AclEntry { principal, host, operation, permission } = entry;
        principal.put(out);
        host.put(out);
        operation.put(out);
        permission.put(out);
    }

    fn take(fields: &mut Fields<'_>, _name: &'static str) -> Result<Self, DecodeError> {
        Ok(Self {
            resource: fields.take("resource type")?,
            pattern: fields.take("pattern type")?,
            name: fields.take("resource name")?,
            entry: AclEntry {
                principal: fields.take("principal")?,
                host: fields.take("host")?,
                operation: fields.take("operation")?,
                permission: fields.take("permission")?,
            },
        })
    }
}

impl Field for AclFilter {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { resource, pattern, name, principal, host, operation, permission } = self;
        resource.put(out);
        pattern.put(out);
        name.put(out);
        principal.put(out);
        host.put(out);
        operation.put(out);
        permission.put(out);
    }

    fn take(fields: &mut Fields<'_>, _name: &'static str) -> Result<Self, DecodeError> {
        Ok(Self {
            resource: fields.take("resource type")?,
            pattern: fields.take("pattern type")?,
            name: fields.take("resource name")?,
            principal: fields.take("principal")?,
            host: fields.take("host")?,
            operation: fields.take("operation")?,
            permission: fields.take("permission")?,
        })
    }
}
