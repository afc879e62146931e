//! The conditions that a member can be in, and one table of what each of them means for its duties.
//!
//! A member may be in several at once. `health/` of the server detects them. To add one, give it a variant and a row
//! here, and an arm in `Health::has`.

use holdfast_proto::status_text::READ_STALLED;

/// In the order of urgency: a member shows the state of the first one that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Removed from the cluster, but still running.
    Removed,
    /// The log has corrupt entries. Nothing from the first one on is applied.
    LogCorrupt,
    /// A part of the state is damaged, and is being replaced.
    StateCorrupt,
    /// The disk is nearly full, and the others have a quorum. Votes, but accepts no entries.
    SpacePaused,
    /// The log's reserve is used up, or a snapshot does not fit. Accepts no entries, even if the quorum needs it.
    DiskFull,
    /// The log's disk does not respond.
    DiskStalled,
    /// Votes, but has no data.
    Witness,
    /// The state's disk answers reads late or never.
    ReadStalled,
    /// Committed entries have waited for the state for over a second.
    Lagging,
    /// Applies its log again after a start.
    Replaying,
    /// The alarm NOSPACE is raised: the cluster rejects writes that grow the state.
    SpaceAlarm,
    LowSpace,
    /// With `StateCorrupt`: apply has come upon the damage, and waits for the repair.
    ApplyBlocked,
    /// With `Lagging`: for three seconds.
    ApplyStalled,
    /// With `ReadStalled`: one read has not returned for ten seconds.
    ReadHung,
    /// Has yet to catch up for the first time.
    Joining,
    /// With `Joining`: the state was restored, and still has the revision of its backup.
    Restoring,
    /// Has no vote, and is neither a read replica nor a standby.
    Learner,
    /// No leader is in touch.
    NoLeader,
    /// With `NoLeader`: for several election timeouts.
    LeaderLost,
    /// With `NoLeader`: since this member's start.
    NoLeaderYet,
    /// The cluster is not a primary.
    Secondary,
    /// With `Secondary`: it is superseded or imports a base, so its watches would not show the primary's events.
    Detached,
    /// Another member reports a state that has no row here: it is starting, or has a newer version.
    Unknown,
}

/// A row of the table.
struct Effects {
    condition: Condition,
    /// What `status` and the metric `holdfast_node_state` show. Part of the API and of the protocol between members.
    state: &'static str,
    /// May be given leadership, the calls of a degraded member, or the place of a lost voter.
    can_lead: bool,
    /// Starts elections. A poor leader is better than none, so fewer conditions prevent this.
    campaigns: bool,
    /// Load balancers should send clients to it, according to gRPC's health protocol.
    can_serve: bool,
    /// Passes the calls of its clients to a healthy member.
    passes_calls_on: bool,
    /// The check of `/readyz` that fails.
    unready: Option<&'static str>,
}

const OK: &str = "ok";

macro_rules! table {
    ($($condition:ident $state:tt $leads:tt $campaigns:tt $serves:tt $passes:tt $unready:tt)*) => {
        const TABLE: &[Effects] = &[$(Effects {
            condition: Condition::$condition,
            state: $state,
            can_lead: table!(@ $leads),
            campaigns: table!(@ $campaigns),
            can_serve: table!(@ $serves),
            passes_calls_on: table!(@ $passes),
            unready: table!(@ $unready),
        }),*];
    };
    (@ yes) => { true };
    (@ no) => { false };
    (@ -) => { None };
    (@ $check:literal) => { Some($check) };
}

table! {
    //             state            can lead  campaigns  can serve  passes calls on  fails in /readyz
    Removed        "removed"        no        yes        no         no               "linearizable_read"
    LogCorrupt     "log-corrupt"    no        no         no         yes              "data_corruption"
    StateCorrupt   "state-corrupt"  no        yes        no         yes              "data_corruption"
    SpacePaused    "space-paused"   no        no         no         yes              "disk"
    DiskFull       "disk-full"      no        yes        no         no               "disk"
    DiskStalled    "disk-stalled"   no        yes        no         no               "disk"
    Witness        "witness"        no        yes        no         no               -
    ReadStalled    READ_STALLED     no        yes        yes        yes              -
    Lagging        "lagging"        no        yes        yes        yes              -
    Replaying      "lagging"        no        yes        no         no               "linearizable_read"
    SpaceAlarm     "no-space"       yes       yes        yes        no               -
    LowSpace       "low-space"      yes       yes        yes        no               -
    ApplyBlocked   OK               yes       no         yes        no               -
    ApplyStalled   OK               yes       yes        yes        no               -
    ReadHung       OK               yes       yes        yes        no               -
    Joining        OK               yes       yes        no         no               -
    Restoring      OK               yes       yes        yes        no               "linearizable_read"
    Learner        OK               yes       yes        yes        no               "non_learner"
    NoLeader       OK               yes       yes        no         no               -
    LeaderLost     OK               yes       yes        yes        no               -
    NoLeaderYet    OK               yes       yes        yes        no               -
    Secondary      OK               yes       yes        yes        no               -
    Detached       OK               yes       yes        yes        no               -
    Unknown        OK               no        yes        no         no               -
}

impl Condition {
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().map(|row| row.condition)
    }

    fn effects(self) -> &'static Effects {
        &TABLE[self as usize]
    }

    /// `ok` for a condition that has no state of its own.
    pub fn state_name(self) -> &'static str {
        self.effects().state
    }

    pub fn passes_calls_on(self) -> bool {
        self.effects().passes_calls_on
    }

    /// The check of `/readyz` that fails, by its name.
    pub fn failed_check(self) -> Option<&'static str> {
        self.effects().unready
    }
}

/// A set of conditions. The default is a healthy member.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Conditions(u32);

const _: () = assert!(TABLE.len() <= u32::BITS as usize);

impl Conditions {
    /// What another member's state shows: only its most urgent condition.
    pub fn from_state_name(name: &str) -> Self {
        let named = || Condition::all().find(|condition| condition.state_name() == name);
        (name != OK).then(|| named().unwrap_or(Condition::Unknown)).into_iter().collect()
    }

    pub fn has(self, condition: Condition) -> bool {
        self.0 & (1 << condition as u32) != 0
    }

    /// The most urgent one first.
    pub fn iter(self) -> impl Iterator<Item = Condition> {
        Condition::all().filter(move |condition| self.has(*condition))
    }

    pub fn state_name(self) -> &'static str {
        self.iter().next().map_or(OK, Condition::state_name)
    }

    pub fn can_lead(self) -> bool {
        self.iter().all(|condition| condition.effects().can_lead)
    }

    pub fn campaigns(self) -> bool {
        self.iter().all(|condition| condition.effects().campaigns)
    }

    pub fn can_serve(self) -> bool {
        self.iter().all(|condition| condition.effects().can_serve)
    }
}

impl FromIterator<Condition> for Conditions {
    fn from_iter<I: IntoIterator<Item = Condition>>(conditions: I) -> Self {
        Self(conditions.into_iter().fold(0, |bits, condition| bits | (1 << condition as u32)))
    }
}

impl std::fmt::Debug for Conditions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::Condition::*;
    use super::*;

    #[test]
    fn rows_are_in_the_order_of_the_variants() {
        assert!(Condition::all().enumerate().all(|(at, condition)| condition as usize == at));
        assert_eq!(Condition::all().last(), Some(Unknown));
        assert!(Condition::all().skip_while(|it| it.state_name() != OK).all(|it| it.state_name() == OK));
    }

    /// Members of other versions know only the state, and must draw the same conclusions from it.
    #[test]
    fn state_of_every_combination_agrees_with_the_table() {
        let named = [
            (Removed, "removed"),
            (LogCorrupt, "log-corrupt"),
            (StateCorrupt, "state-corrupt"),
            (SpacePaused, "space-paused"),
            (DiskFull, "disk-full"),
            (DiskStalled, "disk-stalled"),
            (Witness, "witness"),
            (ReadStalled, "read-stalled"),
            (Lagging, "lagging"),
            (Replaying, "lagging"),
            (SpaceAlarm, "no-space"),
            (LowSpace, "low-space"),
        ];
        for bits in 0..1 << Unknown as u32 {
            let set = Conditions(bits);
            // The conditions without a state are combined with few others, to keep this short.
            if bits >> named.len() != 0 && bits.count_ones() > 4 {
                continue;
            }
            let has_any = |conditions: &[Condition]| conditions.iter().any(|condition| set.has(*condition));
            let state = named.iter().find(|(condition, _)| set.has(*condition)).map_or("ok", |(_, name)| name);
            assert_eq!(set.state_name(), state);
            assert_eq!(set.can_lead(), ["ok", "no-space", "low-space"].contains(&state), "{set:?}");
            assert_eq!(Conditions::from_state_name(state).can_lead(), set.can_lead(), "{set:?}");
            let is_whole = ["ok", "lagging", "read-stalled", "no-space", "low-space"].contains(&state);
            assert_eq!(set.can_serve(), is_whole && !has_any(&[Joining, Replaying, NoLeader]), "{set:?}");
            let is_degraded = has_any(&[Lagging, ReadStalled, SpacePaused, LogCorrupt, StateCorrupt]);
            assert_eq!(set.iter().any(Condition::passes_calls_on), is_degraded, "{set:?}");
            // Raft detects only these by itself (`raft/election/candidacy.rs`).
            assert_eq!(set.campaigns(), !has_any(&[LogCorrupt, ApplyBlocked, SpacePaused]), "{set:?}");
        }
    }

    #[test]
    fn member_in_an_unknown_state_gets_no_duties() {
        for name in ["starting", "", "state-of-a-newer-version"] {
            assert!(!Conditions::from_state_name(name).can_lead());
        }
    }
}
