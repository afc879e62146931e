//! The commands `auth`, `user` and `role`.

use clap::Subcommand;

use super::RangeArgs;

#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Enables authentication; needs a user root with the role root
    Enable,
    /// Disables authentication
    Disable,
    /// Shows whether authentication is enabled, and the auth revision
    Status,
    /// Replaces the keys that sign simple tokens, so that all clients log in again
    Rotate,
}

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Adds a user; without :PASSWORD, reads it from standard input
    Add {
        /// NAME or NAME:PASSWORD
        user: String,
        /// For a user who authenticates with a certificate
        #[arg(long)]
        no_password: bool,
    },
    /// Shows a user's roles
    Get { user: String },
    /// Lists all users
    List,
    /// Removes a user
    Delete { user: String },
    /// Changes a password, which is read from standard input
    Passwd { user: String },
    /// Grants a role to a user
    GrantRole { user: String, role: String },
    /// Revokes a role from a user
    RevokeRole { user: String, role: String },
}

#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Adds a role
    Add { role: String },
    /// Shows the permissions of a role
    Get { role: String },
    /// Lists all roles
    List,
    /// Removes a role
    Delete { role: String },
    /// Grants a role access to keys
    GrantPermission {
        role: String,
        /// read, write or readwrite
        #[arg(value_parser = ["read", "write", "readwrite"])]
        access: String,
        #[command(flatten)]
        range: RangeArgs,
    },
    /// Revokes a role's access to keys
    RevokePermission {
        role: String,
        #[command(flatten)]
        range: RangeArgs,
    },
}
