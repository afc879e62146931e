//! What the state of a migration means.

use std::fmt;

use crate::v1::SourceLogin;

impl fmt::Debug for SourceLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceLogin").field("user", &self.user).finish_non_exhaustive()
    }
}
