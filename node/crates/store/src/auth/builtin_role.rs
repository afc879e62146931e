//! The roles for administration below root. Like root, they have no row, and can be granted by their names.

use bytes::Bytes;
use holdfast_base::types::FeatureLevel;
use holdfast_proto::authpb::Permission;
use holdfast_proto::authpb::permission::Type;

use super::rows::User;
use crate::storage::{self, EngineError, View};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuiltinRole {
    /// Reads the state of the cluster. The other two include it.
    Monitor,
    /// Maintains the archive, and saves snapshots.
    Backup,
    /// Changes members, limits and switches.
    Operator,
}

impl BuiltinRole {
    /// `None` below [`FeatureLevel::BUILTIN_ROLES`], because an earlier version would reject what this one applies.
    pub fn named(view: &dyn View, name: &str) -> Result<Option<Self>, EngineError> {
        let role = match name {
            "holdfast:monitor" => Self::Monitor,
            "holdfast:backup" => Self::Backup,
            "holdfast:operator" => Self::Operator,
            _ => return Ok(None),
        };
        Ok((storage::feature_level(view)? >= FeatureLevel::BUILTIN_ROLES).then_some(role))
    }

    pub(super) fn is_held_by(self, view: &dyn View, user: &User) -> Result<bool, EngineError> {
        for name in &user.fields.roles {
            if Self::named(view, name)?.is_some_and(|held| held == self || self == Self::Monitor) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// `upgrade run` and `gameday` keep their lock and their test writes there.
    pub fn permission(self) -> Option<Permission> {
        (self == Self::Operator).then(|| Permission {
            perm_type: Type::Readwrite.into(),
            key: Bytes::from_static(b"/holdfast/maintenance/"),
            range_end: Bytes::from_static(b"/holdfast/maintenance0"),
        })
    }
}
