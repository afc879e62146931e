//! The phases of a migration, and the fence of a prefix.

use holdfast_base::types::LeaseId;
use holdfast_proto::etcdserverpb::LeaseGrantRequest;
use holdfast_proto::log::migration_change::{Change as Migrate, Copy, Events, Leases, Start, Step, copy::End};
use holdfast_proto::log::{Migration, MigrationChange, policy_change};
use holdfast_proto::mvccpb::{Event, KeyValue};
use holdfast_proto::v1::{MigrationPhase as Phase, SetSwitchRequest, SourceLogin, Switch, Tenant, switch, tenant};

use super::*;
use crate::lease;

const REJECTED: Option<Reason> = Some(Reason::ReplicationRejected);

impl Cluster {
    fn at_supported_level() -> Self {
        let mut cluster = Self::primary();
        cluster.run(vec![command::raise_feature_level(FeatureLevel::SUPPORTED)]);
        cluster
    }

    /// Of an empty source at revision 10.
    fn following() -> Self {
        let mut cluster = Self::at_supported_level();
        let start = Start { id: 7, login: Some(SourceLogin::default()), ..Start::default() };
        assert_eq!(cluster.migrate(Migrate::Start(start)), None);
        let end = Some(End { revision: 10, compacted_revision: None });
        assert_eq!(cluster.migrate(Migrate::Copy(Copy { step: 1, end, ..Copy::default() })), None);
        cluster
    }

    fn migration(&self) -> Migration {
        self.row().migration.unwrap_or_default()
    }

    fn migration_command(&self, change: Migrate) -> Command {
        self.command(Change::Migrate(MigrationChange { generation: self.migration().generation, change: Some(change) }))
    }

    fn migrate(&mut self, change: Migrate) -> Option<Reason> {
        self.run(vec![self.migration_command(change)])[0]
    }
}

/// Puts of a key that was created at revision 11, with lease 5: their revisions and versions.
fn events(after_revision: i64, puts: &[(i64, i64)]) -> Migrate {
    let event = |&(mod_revision, version): &(i64, i64)| {
        let kv =
            KeyValue { key: "a".into(), create_revision: 11, mod_revision, version, lease: 5, ..KeyValue::default() };
        Event { kv: Some(kv), ..Event::default() }
    };
    Migrate::Events(Events {
        after_revision,
        events: puts.iter().map(event).collect(),
        revision: puts[puts.len() - 1].0,
    })
}

#[test]
fn first_of_promotion_and_undoing_wins() {
    let mut cluster = Cluster::following();
    cluster.migrate(Migrate::CutOver(Step {}));
    let (first_fence, late_promotion) = (cluster.migration().fence_id, cluster.migration_command(Migrate::Promote(10)));
    assert!(!cluster.migration().has_undone(first_fence));
    assert_eq!(cluster.migrate(Migrate::Undo("late".to_owned())), None);
    cluster.migrate(Migrate::CutOver(Step {}));
    assert_eq!(cluster.run(vec![late_promotion, put("a")]), [REJECTED, Some(Reason::NotPrimary)]);

    let late_undoing = cluster.migration_command(Migrate::Undo(String::new()));
    assert_eq!(cluster.migrate(Migrate::Promote(10)), None);
    assert_eq!(cluster.run(vec![late_undoing, put("a")]), [REJECTED, None]);
    assert_eq!(cluster.migrate(Migrate::Abort(Step {})), REJECTED);
    assert_eq!(cluster.run(vec![cluster.migration_command(Migrate::Finish(Step {})), put("a")]), [None, None]);
    let row = cluster.migration();
    assert_eq!(
        (row.phase(), row.has_undone(first_fence), row.has_undone(row.fence_id)),
        (Phase::Finished, true, false)
    );
    assert!(!row.has_undone(first_fence - (1 << 32)), "the fence of another migration");
    assert_eq!(migration_login(&*cluster.engine.view()).unwrap().login, None);
}

#[test]
fn events_are_applied_once_and_only_if_they_continue_the_keys() {
    let mut cluster = Cluster::following();
    assert_eq!(cluster.migrate(events(10, &[(11, 1)])), None);
    assert_eq!(cluster.migrate(events(10, &[(11, 1)])), REJECTED);
    assert_eq!(cluster.migrate(events(11, &[(12, 2), (13, 4)])), Some(Reason::SourceDiffers));
    assert_eq!(cluster.bounds().revision.0, 11);
    assert_eq!(cluster.migrate(events(11, &[(12, 2), (13, 3)])), None);
}

#[test]
fn ended_lease_stays_until_its_keys_are_deleted_or_the_cut_over() {
    let mut cluster = Cluster::following();
    let leases = |cluster: &Cluster| lease::leases(&*cluster.engine.view()).unwrap();
    cluster.migrate(events(10, &[(11, 1)]));
    cluster.migrate(Migrate::Leases(Leases { granted: vec![LeaseGrantRequest { id: 5, ttl: 9 }], ended: vec![5] }));
    assert_eq!(leases(&cluster), [(LeaseId(5), 9)]);
    cluster.migrate(Migrate::CutOver(Step {}));
    cluster.migrate(Migrate::Leases(Leases { granted: Vec::new(), ended: vec![5] }));
    assert_eq!(leases(&cluster), []);
}

#[test]
fn fence_of_a_prefix_is_lifted_only_by_its_own_id() {
    let mut cluster = Cluster::at_supported_level();
    let set = |id, is_on| {
        let tenant = Some(Tenant { tenant: Some(tenant::Tenant::Prefix("jobs/".into())) });
        let switch = Switch { feature: switch::Feature::PrefixWrites.into(), tenant, id, ..Switch::default() };
        command::policy_change(policy_change::Change::Switch(SetSwitchRequest { switch: Some(switch), is_on }))
    };
    let leased = command::put(PutRequest { key: "jobs/lock".into(), lease: 5, ..PutRequest::default() });
    cluster.run(vec![command::lease_grant(LeaseGrantRequest { id: 5, ttl: 9 }, std::time::Duration::ZERO), leased]);
    cluster.run(vec![set(1, false), set(2, false), set(1, true)]);
    assert_eq!(cluster.run(vec![put("jobs/1"), put("jobs0")]), [Some(Reason::SwitchedOff), None]);
    assert_eq!(cluster.run(vec![command::lease_expire(&[LeaseId(5)], cluster.term)]), [Some(Reason::SwitchedOff)]);
    assert_eq!(cluster.run(vec![set(0, true), put("jobs/1")]), [None, None]);
}
