//! The names of roles, as in `--role`.

use crate::v1::MemberRole;

impl MemberRole {
    pub const ALL: [Self; 4] = [Self::Data, Self::Witness, Self::Standby, Self::ReadReplica];

    pub fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Witness => "witness",
            Self::Standby => "standby",
            Self::ReadReplica => "read-replica",
        }
    }
}
