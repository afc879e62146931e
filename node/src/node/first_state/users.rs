//! The users of a first state: how those of two states differ, and root for a cluster that begins with authentication.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_proto::authpb;
use holdfast_proto::log::migration_change::Users;
use holdfast_store::auth::ROOT;
use prost::Message as _;

const NAMES_SHOWN: usize = 5;

/// For people. `None` if both let the same callers do the same.
pub(super) fn differences(restored: &Users, newest: &Users) -> Option<String> {
    let switch = |users: &Users| if users.is_enabled { "on" } else { "off" };
    let authentication = (restored.is_enabled != newest.is_enabled)
        .then(|| format!("authentication is {} in the backup, and was last {}", switch(restored), switch(newest)));
    let users = differing("users", &restored.users, &newest.users, |user| &user.name);
    let roles = differing("roles", &restored.roles, &newest.roles, |role| &role.name);
    let all: Vec<String> = [authentication, users, roles].into_iter().flatten().collect();
    (!all.is_empty()).then(|| all.join("; "))
}

/// Names those that are not equal in both lists, which are sorted by name.
fn differing<T: PartialEq>(kind: &str, one: &[T], other: &[T], name: fn(&T) -> &Bytes) -> Option<String> {
    let is_in = |list: &[T], item: &T| list.binary_search_by_key(&name(item), name).is_ok_and(|at| list[at] == *item);
    let changed = one.iter().chain(other).filter(|item| !is_in(one, item) || !is_in(other, item));
    let names: BTreeSet<&Bytes> = changed.map(name).collect();
    let shown: Vec<_> =
        names.iter().take(NAMES_SHOWN).map(|name| format!("{:?}", String::from_utf8_lossy(name))).collect();
    let more =
        if names.len() > NAMES_SHOWN { format!(" and {} more", names.len() - NAMES_SHOWN) } else { String::new() };
    (!names.is_empty()).then(|| format!("changed {kind}: {}{more}", shown.join(", ")))
}

pub(super) fn checksum(users: &Users) -> u32 {
    crc32fast::hash(&users.encode_to_vec())
}

/// Turns authentication on. An earlier root is replaced, because any client could have created it.
pub(super) fn with_root(mut users: Users, password_hash: &str) -> Users {
    users.users.retain(|user| user.name != ROOT);
    users.users.push(authpb::User {
        name: ROOT.into(),
        password: password_hash.to_owned().into(),
        roles: vec![ROOT.to_owned()],
        options: None,
    });
    Users { is_enabled: true, ..users }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(passwords: &[(&'static str, &'static str)]) -> Users {
        let user = |(name, password): &(&'static str, &'static str)| authpb::User {
            name: (*name).into(),
            password: (*password).into(),
            ..authpb::User::default()
        };
        Users { users: passwords.iter().map(user).collect(), ..Users::default() }
    }

    #[test]
    fn deleted_users_changed_passwords_and_authentication_are_differences() {
        let backup = users(&[("a", "1"), ("b\n", "1"), ("c", "1")]);
        assert_eq!(differences(&backup, &Users { auth_revision: 9, ..backup.clone() }), None);
        let newest = users(&[("a", "2"), ("c", "1"), ("d", "1")]);
        assert_eq!(differences(&backup, &newest).unwrap(), r#"changed users: "a", "b\n", "d""#);
        let closed = Users { is_enabled: true, ..backup.clone() };
        assert_eq!(differences(&backup, &closed).unwrap(), "authentication is off in the backup, and was last on");
    }
}
