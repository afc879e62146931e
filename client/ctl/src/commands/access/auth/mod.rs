//! `auth`, `user`, `role`: authentication and permissions.

mod output;

use clap::Subcommand;
use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_client::prefix_end;
use holdfast_client::proto::authpb::Permission;

use self::output::TextAnswer;
use crate::failure::Failure;
use crate::flags::values::{KeySelection, RangeArgs};
use crate::input;
use crate::output::ToJson;
use crate::session::Session;
use crate::text::printable;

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

pub(crate) async fn auth(session: &Session, command: AuthCommand) -> Result<(), Failure> {
    match command {
        AuthCommand::Enable => {
            let answer = session.client.auth_enable().await?;
            print_answer(session, "Authentication Enabled", &answer)
        }
        AuthCommand::Disable => {
            let answer = session.client.auth_disable().await?;
            print_answer(session, "Authentication Disabled", &answer)
        }
        AuthCommand::Rotate => {
            let answer = session.client.auth_rotate().await?;
            print_answer(session, "Token keys rotated", &answer)
        }
        AuthCommand::Status => {
            let status = session.client.auth_status().await?;
            let enabled = format!("Authentication Status: {}", status.enabled);
            print_lines(session, &[enabled, format!("AuthRevision: {}", status.auth_revision)], &status)
        }
    }
}

pub(crate) async fn user(session: &Session, command: UserCommand) -> Result<(), Failure> {
    let client = &session.client;
    match command {
        UserCommand::Add { user, no_password: true } => {
            let answer = client.user_add(&user, None).await?;
            print_answer(session, &format!("User {user} created"), &answer)
        }
        UserCommand::Add { user, no_password: false } => {
            let (name, password) = match user.split_once(':') {
                Some((name, password)) => (name.to_owned(), check_new_password(password.to_owned())?),
                None => (user.clone(), new_password(&user)?),
            };
            let answer = client.user_add(&name, Some(&password)).await?;
            print_answer(session, &format!("User {name} created"), &answer)
        }
        UserCommand::Get { user } => {
            let answer = client.user_get(&user).await?;
            let shown: String = answer.roles.iter().map(|role| format!(" {role}")).collect();
            print_lines(session, &[format!("User: {user}"), format!("Roles:{shown}")], &answer)
        }
        UserCommand::List => {
            let answer = client.user_list().await?;
            print_lines(session, &answer.users, &answer)
        }
        UserCommand::Delete { user } => {
            let answer = client.user_delete(&user).await?;
            print_answer(session, &format!("User {user} deleted"), &answer)
        }
        UserCommand::Passwd { user } => {
            let answer = client.user_change_password(&user, &new_password(&user)?).await?;
            print_answer(session, "Password updated", &answer)
        }
        UserCommand::GrantRole { user, role } => {
            let answer = client.user_grant_role(&user, &role).await?;
            print_answer(session, &format!("Role {role} is granted to user {user}"), &answer)
        }
        UserCommand::RevokeRole { user, role } => {
            let answer = client.user_revoke_role(&user, &role).await?;
            print_answer(session, &format!("Role {role} is revoked from user {user}"), &answer)
        }
    }
}

pub(crate) async fn role(session: &Session, command: RoleCommand) -> Result<(), Failure> {
    let client = &session.client;
    match command {
        RoleCommand::Add { role } => {
            let answer = client.role_add(&role).await?;
            print_answer(session, &format!("Role {role} created"), &answer)
        }
        RoleCommand::Get { role } => {
            let answer = client.role_get(&role).await?;
            session.printer.show(&TextAnswer { text: &permissions(&role, &answer.perm), answer: &answer })
        }
        RoleCommand::List => {
            let answer = client.role_list().await?;
            print_lines(session, &answer.roles, &answer)
        }
        RoleCommand::Delete { role } => {
            let answer = client.role_delete(&role).await?;
            print_answer(session, &format!("Role {role} deleted"), &answer)
        }
        RoleCommand::GrantPermission { role, access, range } => {
            let access = match access.as_str() {
                "read" => Access::Read,
                "write" => Access::Write,
                _ => Access::Readwrite,
            };
            let answer = client.role_grant_permission(&role, access, keys(range.select_explicitly()?)).await?;
            print_answer(session, &format!("Role {role} updated"), &answer)
        }
        RoleCommand::RevokePermission { role, range } => {
            let range = range.select_explicitly()?;
            let what = revoked_range_text(&range);
            let answer = client.role_revoke_permission(&role, keys(range)).await?;
            print_answer(session, &format!("Permission of {what} is revoked from role {role}"), &answer)
        }
    }
}

fn print_answer(session: &Session, text: &str, answer: &impl ToJson) -> Result<(), Failure> {
    print_lines(session, &[text.to_owned()], answer)
}

fn print_lines(session: &Session, lines: &[String], answer: &impl ToJson) -> Result<(), Failure> {
    let lines: Vec<_> = lines.iter().map(|line| printable(line)).collect();
    session.printer.show(&TextAnswer { text: &lines.join("\n"), answer })
}

fn new_password(user: &str) -> Result<String, Failure> {
    let password = input::password(&format!("Password of {user}: "));
    check_new_password(password.map_err(|error| Failure::file("cannot read the password", &error))?)
}

fn check_new_password(password: String) -> Result<String, Failure> {
    if password.is_empty() {
        return Err(Failure::args("empty password; give one, or add a user with --no-password for a certificate"));
    }
    input::reject_file_marks(&password)?;
    Ok(password)
}

fn keys(range: KeySelection) -> PermittedKeys {
    match range {
        KeySelection::Key(key) => PermittedKeys::key(key),
        KeySelection::Range(key, end) => PermittedKeys::range(key, end),
        KeySelection::Prefix(prefix) => PermittedKeys::prefix(prefix),
        KeySelection::From(key) => PermittedKeys::from_key(key),
    }
}

fn revoked_range_text(range: &KeySelection) -> String {
    let text = String::from_utf8_lossy;
    match range {
        KeySelection::Key(key) => format!("key {}", text(key)),
        KeySelection::Range(key, end) => format!("range [{}, {})", text(key), text(end)),
        KeySelection::Prefix(prefix) if prefix.is_empty() => "all keys".to_owned(),
        KeySelection::Prefix(key) => format!("range [{}, {})", text(key), String::from_utf8_lossy(&prefix_end(key))),
        KeySelection::From(key) => format!("range [{}, <open ended>", text(key)),
    }
}

/// Lists the readable keys, then the writable ones.
fn permissions(role: &str, all: &[Permission]) -> String {
    let mut text = format!("Role {}", printable(role));
    for (title, other) in [("KV Read:", Access::Write), ("KV Write:", Access::Read)] {
        text.push_str(&format!("\n{title}"));
        for one in all.iter().filter(|one| one.perm_type() != other) {
            text.push_str(&format!("\n\t{}", printable(&format_permission(one))));
        }
    }
    text
}

fn format_permission(one: &Permission) -> String {
    let (key, end) = (String::from_utf8_lossy(&one.key), String::from_utf8_lossy(&one.range_end));
    match one.range_end.as_ref() {
        [] => key.into_owned(),
        [0] => format!("[{key}, <open ended>"),
        range_end if range_end == prefix_end(&one.key) => format!("[{key}, {end}) (prefix {key})"),
        _ => format!("[{key}, {end})"),
    }
}
