//! Bugs that the simulator plants in the agent, to show that its checkers detect them. Without the feature `mutants`,
//! none can be active.

#[cfg(all(feature = "mutants", not(debug_assertions)))]
compile_error!("the feature `mutants` plants bugs: it is for the simulator's tests, never for a release build");

/// A bug that can be activated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A write has no idempotency key, and is repeated after an unknown outcome.
    WriteRepeatedWithoutKey,
    /// After one renewal, the agent goes on renewing the lease by itself.
    DeadClientRenewed,
    /// A progress request is answered with the cluster's revision, ahead of the events.
    ProgressOvertakesEvent,
}

#[cfg(feature = "mutants")]
thread_local! {
    static SWITCH: std::cell::Cell<fn(Mutant) -> bool> = const { std::cell::Cell::new(|_| false) };
}

/// Sets the function that decides which bugs are active in this thread's agents.
#[cfg(feature = "mutants")]
pub fn set_switch(is_active: fn(Mutant) -> bool) {
    SWITCH.set(is_active);
}

impl Mutant {
    #[cfg(feature = "mutants")]
    pub(crate) fn is_active(self) -> bool {
        SWITCH.get()(self)
    }

    #[cfg(not(feature = "mutants"))]
    pub(crate) const fn is_active(self) -> bool {
        false
    }
}
