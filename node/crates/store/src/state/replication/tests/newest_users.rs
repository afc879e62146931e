//! A secondary that is behind, and has the newest users of its primary.

use holdfast_proto::authpb::UserAddOptions;
use holdfast_proto::etcdserverpb::{AuthUserAddRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest};
use holdfast_proto::log::AuthEnable;

use super::*;
use crate::auth::{self, AuthState, Caller, ROOT, UserIdentity};
use crate::state::hash_metadata;

fn as_user(name: &str, command: Command) -> Command {
    Command { caller: Caller::User(UserIdentity { user: name.into(), auth_revision: u64::MAX }).to_wire(), ..command }
}

fn as_root(change: AuthChange) -> Command {
    as_user(ROOT, command::auth_change(change))
}

fn add_root(name: &str) -> [Command; 2] {
    let options = Some(UserAddOptions { no_password: true });
    let add = AuthChange::UserAdd(AuthUserAddRequest { name: name.into(), options, ..Default::default() });
    [add, AuthChange::UserGrantRole(AuthUserGrantRoleRequest { user: name.into(), role: ROOT.into() })].map(as_root)
}

/// Each of its commands has another outcome with the newest users. Returns its hash after each entry.
fn primary_with_changes_of_users() -> (Cluster, Vec<[u8; 32]>) {
    let entries = [
        vec![put("anonymous")],
        [add_root(ROOT), add_root("ann")].concat(),
        vec![as_root(AuthChange::Enable(AuthEnable { token_secret: vec![7; 32].into() }))],
        vec![as_user("ann", put("by a user who is deleted later")), as_user("bob", put("rejected"))],
        add_root("bob").to_vec(),
        vec![as_root(AuthChange::UserDelete(AuthUserDeleteRequest { name: "ann".into() }))],
    ];
    let mut primary = Cluster::primary();
    let mut run = |commands| {
        primary.run(commands);
        primary.hash()
    };
    let hashes = entries.map(&mut run).to_vec();
    (primary, hashes)
}

impl Cluster {
    fn look_ahead(&mut self, primary: &Self) {
        let ahead = Lookahead::new(&*self.engine.view()).unwrap();
        let ahead = ahead.after(self.next_entries(primary, usize::MAX)).unwrap().unwrap();
        let users = ahead.users_after(&AuthState::load(&*self.engine.view()).unwrap()).unwrap().unwrap();
        assert_eq!(self.change(Change::NewestUsers(users)), None);
    }

    fn access(&self) -> (bool, Vec<auth::User>) {
        let view = self.engine.view();
        (AuthState::load(&*view).unwrap().is_enabled, auth::users(&*view).unwrap())
    }
}

#[test]
fn clients_have_the_newest_users_and_followed_commands_those_of_their_time() {
    let (primary, hashes) = primary_with_changes_of_users();
    let mut secondary = Cluster::secondary("b", StateMachine::default());
    secondary.look_ahead(&primary);
    for hash in hashes {
        assert_eq!(secondary.access(), primary.access());
        assert_eq!(secondary.change(secondary.next_entries(&primary, 1)), None);
        assert_eq!(secondary.hash(), hash);
    }
    assert_eq!(secondary.access(), primary.access());
    assert!(!super::super::newest_users::FollowedView::new(&*secondary.engine.view()).unwrap().is_delayed);
}

#[test]
fn newest_users_do_not_depend_on_the_grouping_of_entries() {
    let (primary, _) = primary_with_changes_of_users();
    let hash_after = |counts: [usize; 2]| {
        let mut secondary = Cluster::secondary("b", StateMachine::default());
        secondary.look_ahead(&primary);
        counts
            .into_iter()
            .for_each(|count| assert_eq!(secondary.change(secondary.next_entries(&primary, count)), None));
        hash_metadata(&*secondary.engine.view()).unwrap().sha256
    };
    assert_eq!(hash_after([1, 3]), hash_after([3, 1]));
}

#[test]
fn promoted_secondary_keeps_the_newest_users_and_no_other_can_continue_with_it() {
    let (primary, _) = primary_with_changes_of_users();
    let [mut promoted, other] = ["b", "c"].map(|name| Cluster::secondary(name, StateMachine::default()));
    promoted.look_ahead(&primary);
    assert_eq!(promoted.change(promoted.promotion(false, Some(1000))), None);
    assert_eq!(promoted.access(), primary.access());
    assert_eq!(promoted.run(vec![put("anonymous")]), [Some(Reason::AuthUserEmpty)]);
    assert!(!other.row().leads_to(&promoted.epoch(), other.row().index()));
}
