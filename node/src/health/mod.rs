//! What is wrong with this member and with the cluster.
//!
//! ```text
//!   conditions.rs   which conditions this member is in; types/conditions.rs has the table of their effects
//!   detectors/      the conditions that take time to show
//!   hello.rs        what this member reports to the others
//!   view/           what the others have last reported
//!   upstreams.rs    the members that serve this member's clients while it cannot
//!   diagnosis/      availability, problems and remedies, for an operator
//! ```
//!
//! - `status`, health checks, metrics and `control/` read the same conditions.
//! - Nothing here proposes a command or transfers leadership. `control/` and `repair/` act on what is found.

mod conditions;
mod detectors;
mod diagnosis;
mod hello;
mod upstreams;
mod view;

pub use detectors::space::{
    ENOUGH_BYTES, QUOTA_PERCENT_ENOUGH, SpaceLevel, SpaceStatus, is_above_quota, is_nearly_full,
};
pub use detectors::{idempotency_records::run as run_records_check, removal::run as run_removal, run as run_detectors};
pub use diagnosis::availability::{Assessment, Availability, ZoneStatus};
pub use diagnosis::problem::{Problem, Remedy};
pub use diagnosis::zone_layout::zone_warnings;
pub use diagnosis::{MemberHealth, Topology, TopologyMember};
pub use view::{ClusterView, Report, reconnects::run as run_reconnects, run as run_probes};

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use holdfast_base::rt;
use holdfast_base::types::Condition;
use parking_lot::Mutex;

use self::detectors::{apply_lag, idempotency_records, leader_loss, overload, read_stall, replaying, space};
use crate::member::Member;

/// Entries that the target may lack. It must receive them within an election timeout.
pub const LAG_ENTRIES_MAX: u64 = 1000;

pub struct Health {
    member: Arc<Member>,
    /// By [`Condition`], as of the last [`Health::conditions`].
    conditions: Vec<rt::watch::Sender<bool>>,
    apply_lag: apply_lag::ApplyLag,
    read_monitor: read_stall::ReadMonitor,
    log_replay: replaying::LogReplay,
    leader_loss: leader_loss::LeaderLoss,
    is_removed: AtomicBool,
    removal_suspected: rt::watch::Sender<()>,
    rejections: Mutex<Option<overload::Rejections>>,
    space: Mutex<SpaceStatus>,
    pause_permission: space::PausePermission,
    /// Saves [`Health::is_joining`] a read for each request.
    has_joined: AtomicBool,
    /// The same for [`Health::awaits_revision_jump`].
    has_first_revision: AtomicBool,
    /// The same for [`Health::awaited_initial_level`].
    has_initial_level: AtomicBool,
    reported: hello::Reported,
    records_level: Mutex<idempotency_records::RecordsLevel>,
    view: ClusterView,
    reconnects: view::reconnects::Reconnects,
    upstreams: upstreams::Upstreams,
}

impl Health {
    /// `has_joined` is false if this member may have to catch up before it serves.
    pub fn new(member: Arc<Member>, has_joined: bool) -> Self {
        let health = Self {
            apply_lag: apply_lag::ApplyLag::default(),
            read_monitor: read_stall::ReadMonitor::default(),
            log_replay: replaying::LogReplay::new(member.replica().log().last()),
            leader_loss: leader_loss::LeaderLoss::default(),
            is_removed: false.into(),
            removal_suspected: rt::watch::channel(()).0,
            conditions: Condition::all().map(|_| rt::watch::channel(false).0).collect(),
            rejections: Mutex::default(),
            space: Mutex::default(),
            pause_permission: space::PausePermission::default(),
            has_joined: (has_joined && !member.is_below_minimum_level()).into(),
            has_first_revision: false.into(),
            has_initial_level: false.into(),
            reported: hello::Reported::new(),
            view: ClusterView::new(member.timing().answer_timeout()),
            reconnects: view::reconnects::Reconnects::default(),
            records_level: Mutex::default(),
            upstreams: upstreams::Upstreams::new(),
            member,
        };
        health.conditions();
        health
    }

    pub fn view(&self) -> &ClusterView {
        &self.view
    }
}
