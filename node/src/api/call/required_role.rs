//! Who may call a method.

use holdfast_store::auth::{BuiltinRole, RequiredAccess};

/// Required role while authentication is enabled. Key permissions are checked in apply or in the view that is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredRole {
    /// No authentication.
    Nothing,
    /// Any user.
    User,
    /// This role, or `root`.
    Builtin(BuiltinRole),
    /// The role `root`.
    Root,
}

impl RequiredRole {
    /// Not the monitor's calls, with which it could displace the changes from their audit log.
    pub fn is_for_changes(self) -> bool {
        self.administration().is_some() && self != Self::Builtin(BuiltinRole::Monitor)
    }

    /// `None` unless the method is one for administrators.
    pub fn administration(self) -> Option<RequiredAccess> {
        match self {
            Self::Nothing | Self::User => None,
            Self::Builtin(role) => Some(RequiredAccess::Role(role)),
            Self::Root => Some(RequiredAccess::Root),
        }
    }
}
