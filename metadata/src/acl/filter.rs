//! Which rules are meant, where they are listed or removed.

use super::{ANY, Acl, Acls, Operation, Pattern, Permission, ResourceType};

/// Some rules: those that fit everything said here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AclFilter {
    /// What kind of thing they are about.
    pub resource: Option<ResourceType>,
    /// How their names are meant.
    pub pattern: PatternFilter,
    /// Their names.
    pub name: Option<String>,
    /// Whom they are about, as it is written there: `User:*` finds rules about everybody.
    pub principal: Option<String>,
    /// Where those connect from, as it is written there.
    pub host: Option<String>,
    /// What they want to do, as it is written there.
    pub operation: Option<Operation>,
    /// Whether they may.
    pub permission: Option<Permission>,
}

/// How a name in a filter is meant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PatternFilter {
    /// Rules with this name, however they mean it.
    #[default]
    Any,
    /// Rules that count for a resource of this name.
    Match,
    /// Rules that have this name and mean it so.
    Only(Pattern),
}

impl PatternFilter {
    /// What Kafka's number stands for.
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

    /// Kafka's number.
    pub const fn code(self) -> i8 {
        match self {
            Self::Any => 1,
            Self::Match => 2,
            Self::Only(pattern) => pattern.code(),
        }
    }
}

impl AclFilter {
    /// Whether a rule is meant.
    pub fn fits(&self, acl: &Acl) -> bool {
        fn fits<T: PartialEq>(filter: Option<&T>, value: &T) -> bool {
            filter.is_none_or(|filter| filter == value)
        }
        let entry = &acl.entry;
        fits(self.resource.as_ref(), &acl.resource)
            && self.fits_name(acl)
            && fits(self.principal.as_ref(), &entry.principal)
            && fits(self.host.as_ref(), &entry.host)
            && fits(self.operation.as_ref(), &entry.operation)
            && fits(self.permission.as_ref(), &entry.permission)
    }

    fn fits_name(&self, acl: &Acl) -> bool {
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
    /// Those that are meant, in the order of [`Acls::iter`].
    pub fn matching(&self, filter: &AclFilter) -> impl Iterator<Item = Acl> {
        self.iter().filter(|acl| filter.fits(acl))
    }
}
