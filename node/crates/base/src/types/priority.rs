//! Priorities of requests under overload.

/// The higher the number, the earlier a request is rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Keep-alives, locks, elections, membership, health and administration.
    P0,
    /// Writes, and reads of few keys.
    #[default]
    P1,
    /// Reads of many keys, and what a client marks as background work.
    P2,
}

impl Priority {
    pub const ALL: [Self; 3] = [Self::P0, Self::P1, Self::P2];

    /// As in metadata and in the labels of metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::P0 => "p0",
            Self::P1 => "p1",
            Self::P2 => "p2",
        }
    }

    pub fn from_name(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|priority| priority.name().as_bytes().eq_ignore_ascii_case(name))
    }
}

/// How a request is treated under overload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RequestClass {
    /// P0 because of its method. Rejected only if its queue is full.
    #[default]
    Essential,
    /// A read or write of keys or leases, with the priority that the client chose. P0 is honored for few at a time.
    Data(Priority),
    /// A further part of a long read. Has P2, but is not rejected, because its client would read everything again.
    Continuation,
    /// The ranges of a write. The same, and no switch stops them, because the write may be executed already.
    /// Also the check whether a write releases a lock or a lease.
    Completion,
}

impl RequestClass {
    pub fn priority(self) -> Priority {
        match self {
            Self::Essential => Priority::P0,
            Self::Data(priority) => priority,
            Self::Continuation | Self::Completion => Priority::P2,
        }
    }
}
