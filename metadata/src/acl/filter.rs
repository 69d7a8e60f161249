//! Filters that select ACLs to describe or delete.

use super::{ANY, Acl, Acls, Operation, Pattern, Permission, ResourceType};

/// Selects the ACLs that match all given fields. `None` matches any value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AclFilter {
    /// The resource type to match.
    pub resource: Option<ResourceType>,
    /// How to match `name` and the ACL's pattern type.
    pub pattern: PatternFilter,
    /// The resource name to match.
    pub name: Option<String>,
    /// The principal to match, compared literally: `User:*` selects only wildcard ACLs.
    pub principal: Option<String>,
    /// The host to match, compared literally.
    pub host: Option<String>,
    /// The operation to match, without implications.
    pub operation: Option<Operation>,
    /// The permission type to match.
    pub permission: Option<Permission>,
}

/// How a filter matches an ACL's resource pattern.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PatternFilter {
    /// Matches ACLs with this name and any pattern type.
    #[default]
    Any,
    /// Matches all ACLs that apply to a resource of this name, including wildcards and prefixes.
    Match,
    /// Matches ACLs with this name and this pattern type.
    Only(Pattern),
}

impl PatternFilter {
    /// Returns the filter for Kafka's numeric code, or `None` if the code is unknown.
    pub const fn new(code: i8) -> Option<Self> {
        match code {
            1 => Some(Self::Any),
            2 => Some(Self::Match),
            code => match Pattern::new(code) {
                Some(pattern) => Some(Self::Only(pattern)),
                None => None,
            },
        }
    }

    /// Returns Kafka's numeric code.
    pub const fn code(self) -> i8 {
        match self {
            Self::Any => 1,
            Self::Match => 2,
            Self::Only(pattern) => pattern.code(),
        }
    }
}

impl AclFilter {
    /// Whether the filter matches `acl`.
    pub fn matches(&self, acl: &Acl) -> bool {
        fn field_matches<T: PartialEq>(filter: Option<&T>, value: &T) -> bool {
            filter.is_none_or(|filter| filter == value)
        }
        let entry = &acl.entry;
        field_matches(self.resource.as_ref(), &acl.resource)
            && self.matches_name(acl)
            && field_matches(self.principal.as_ref(), &entry.principal)
            && field_matches(self.host.as_ref(), &entry.host)
            && field_matches(self.operation.as_ref(), &entry.operation)
            && field_matches(self.permission.as_ref(), &entry.permission)
    }

    fn matches_name(&self, acl: &Acl) -> bool {
        let name = self.name.as_deref();
        match self.pattern {
            PatternFilter::Any => name.is_none_or(|name| name == acl.name),
            PatternFilter::Only(pattern) => {
                pattern == acl.pattern && name.is_none_or(|name| name == acl.name)
            }
            PatternFilter::Match => name.is_none_or(|name| match acl.pattern {
                Pattern::Literal => acl.name == name || acl.name == ANY,
                Pattern::Prefixed => name.starts_with(&acl.name),
            }),
        }
    }
}

impl Acls {
    /// Iterates over the ACLs that match `filter`, in the order of [`Acls::iter`].
    pub fn matching(&self, filter: &AclFilter) -> impl Iterator<Item = Acl> {
        self.iter().filter(|acl| filter.matches(acl))
    }
}
