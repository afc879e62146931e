//! The route of each kind of call, as a pure function of the cluster's role.
//!
//! ```text
//!   the cluster                     Write     Compaction  LinearizableRead  SerializableRead  Lease
//!   is a primary                    here      here        here              here              here
//!   is a secondary                  rejected  here        rejected          here              rejected
//!   is a secondary that seeds       rejected  here        rejected          rejected          rejected
//!   copies its source               rejected  here        rejected          rejected          rejected
//!   copies its source again         rejected  here        rejected          rejected          source
//!   follows its source, cuts over   source    source      source            here              source
//!   has ended without a cut-over    rejected  here        rejected          rejected          rejected
//! ```

use holdfast_proto::log::command::Request;
use holdfast_proto::log::{Command, Replication};

/// What a call needs of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// A change of keys or leases.
    Write,
    Compaction,
    /// Any other command. It is always proposed here, and apply decides.
    Administration,
    LinearizableRead,
    SerializableRead,
    /// A renewal, or a query of remaining times.
    Lease,
}

impl Need {
    pub fn of_command(command: &Command) -> Self {
        match command.request {
            Some(
                Request::Put(_)
                | Request::DeleteRange(_)
                | Request::Txn(_)
                | Request::LeaseGrant(_)
                | Request::LeaseRevoke(_),
            ) => Self::Write,
            Some(Request::Compact(_)) => Self::Compaction,
            _ => Self::Administration,
        }
    }
}

/// Where a call is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// In this cluster's log or state.
    Here,
    /// At the source of a migration. A read waits until this member has the source's writes, and is then local.
    Source,
    /// Nowhere. `rejection.rs` has the error.
    Rejected,
}

pub(super) fn decide(row: &Replication, need: Need) -> Route {
    if row.decides() {
        return Route::Here;
    }
    match need {
        Need::Write | Need::Compaction | Need::LinearizableRead if row.forwards() => Route::Source,
        Need::Lease if row.forwards_renewals() => Route::Source,
        Need::Write | Need::LinearizableRead | Need::Lease => Route::Rejected,
        Need::SerializableRead if row.hides_keys() => Route::Rejected,
        Need::SerializableRead | Need::Compaction | Need::Administration => Route::Here,
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::log::{Following, Migration};
    use holdfast_proto::v1::{MigrationPhase as Phase, MigrationProgress};

    use super::Route::{Here, Rejected, Source};
    use super::*;

    fn secondary(following: Following) -> Replication {
        Replication { following: Some(following), ..Replication::default() }
    }

    fn migrating(phase: Phase, migration: Migration) -> Replication {
        Replication { migration: Some(Migration { phase: phase as i32, ..migration }), ..Replication::default() }
    }

    #[test]
    fn route_follows_the_role_of_the_cluster() {
        let in_phase = |phase| migrating(phase, Migration::default());
        let demoted = Following { successor: Some(Default::default()), ..Following::default() };
        let seeding = Following { seeding: Some(Default::default()), ..Following::default() };
        let first_copy = Migration { copy: Some(Default::default()), ..Migration::default() };
        let progress = MigrationProgress { complete_unix_ms: 1, ..MigrationProgress::default() };
        let second_copy = Migration { progress: Some(progress), ..first_copy.clone() };
        let secondary_of_target = Replication { following: Some(Following::default()), ..in_phase(Phase::Following) };

        let needs = [Need::Write, Need::Compaction, Need::LinearizableRead, Need::SerializableRead, Need::Lease];
        let cases = [
            ("primary", Replication::default(), [Here; 5]),
            ("secondary", secondary(Following::default()), [Rejected, Here, Rejected, Here, Rejected]),
            ("demoted", secondary(demoted), [Rejected, Here, Rejected, Here, Rejected]),
            ("seeding", secondary(seeding), [Rejected, Here, Rejected, Rejected, Rejected]),
            ("first copy", migrating(Phase::Copying, first_copy), [Rejected, Here, Rejected, Rejected, Rejected]),
            ("second copy", migrating(Phase::Copying, second_copy), [Rejected, Here, Rejected, Rejected, Source]),
            ("following", in_phase(Phase::Following), [Source, Source, Source, Here, Source]),
            ("cutting over", in_phase(Phase::CuttingOver), [Source, Source, Source, Here, Source]),
            ("secondary of the target", secondary_of_target, [Rejected, Here, Rejected, Here, Rejected]),
            ("aborted", in_phase(Phase::Aborted), [Rejected, Here, Rejected, Rejected, Rejected]),
            ("failed", in_phase(Phase::Failed), [Rejected, Here, Rejected, Rejected, Rejected]),
            ("moved", in_phase(Phase::Moved), [Here; 5]),
            ("finished", in_phase(Phase::Finished), [Here; 5]),
        ];
        for (name, row, routes) in cases {
            assert_eq!(needs.map(|need| decide(&row, need)), routes, "{name}");
            assert_eq!(decide(&row, Need::Administration), Here, "{name}");
        }
    }
}
