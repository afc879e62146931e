//! The table of shares, and how a limit is divided between them.
//!
//! Limits that are chosen one by one add up to more than a small machine has. A limit on resident memory would react
//! late, and could not show which client to disconnect. So only the total is a setting, and a new buffer that load can
//! fill gets a row here, or counts for an existing share.
//!
//! The limits of apply have no share, because all members must be able to apply the same entries. Entries that wait for
//! the Raft log have none either: the limits on running writes and on replication bound them.

const MIB: usize = 1024 * 1024;

/// The shares get 5/8 of the limit together, so a weight of 1 is 16 MiB of 1 GiB.
const SHARED_EIGHTHS: usize = 5;

/// A use of memory that load can fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// RocksDB's blocks, indexes and filters. Full: the oldest are dropped.
    BlockCache,
    /// Rows on their way to the state's files, and the cache of written rows. Full: apply waits for a flush.
    WriteBuffer,
    /// Messages that have not arrived completely. Full: their requests are rejected.
    PartialRequests,
    /// Open calls, with their requests and watchers. Full: the connection with the most is closed.
    Calls,
    /// Writes that wait for their turn. Full: writes are rejected.
    WaitingWrites,
    /// Events that wait for their watchers. Full: slow watchers read history instead.
    WatchQueues,
    /// Large responses of long reads. Full: long reads wait.
    LongReads,
    /// Large responses of short reads. Full: such reads are rejected.
    ShortReads,
    /// Large responses of writes. Full: such writes are rejected, or have an unknown outcome.
    WriteResponses,
    /// Frames that the HTTP library holds for clients. Full: the slowest connection is closed.
    Unsent,
    /// Everything of the metrics ports, so that they work during a flood. Full: a connection is closed.
    MetricsPort,
}

struct Row {
    name: &'static str,
    weight: usize,
    /// More would be useless. What a share does not take goes to the others.
    bytes_max: usize,
    /// How many of the largest requests it must hold.
    requests_min: usize,
}

impl Share {
    pub const ALL: [Self; 11] = [
        Self::BlockCache,
        Self::WriteBuffer,
        Self::PartialRequests,
        Self::Calls,
        Self::WaitingWrites,
        Self::WatchQueues,
        Self::LongReads,
        Self::ShortReads,
        Self::WriteResponses,
        Self::Unsent,
        Self::MetricsPort,
    ];

    fn row(self, limit_bytes: usize) -> Row {
        let (name, weight, bytes_max, requests_min) = match self {
            Self::BlockCache => ("block_cache", 6, 128 * MIB, 0),
            Self::WriteBuffer => ("write_buffer", 8, 128 * MIB, 0),
            // A request in JSON may be more than four times as long.
            Self::PartialRequests => ("partial_requests", 3, 256 * MIB, 6),
            Self::Calls => ("calls", 8, limit_bytes / 4, 8),
            // P2 may use a quarter.
            Self::WaitingWrites => ("waiting_writes", 2, 128 * MIB, 5),
            Self::WatchQueues => ("watch_queues", 2, 256 * MIB, 0),
            // The first response of each kind may have any size.
            Self::LongReads => ("long_reads", 3, 256 * MIB, 0),
            Self::ShortReads => ("short_reads", 2, 256 * MIB, 0),
            Self::WriteResponses => ("write_responses", 1, 256 * MIB, 0),
            Self::Unsent => ("unsent", 4, 1024 * MIB, 0),
            Self::MetricsPort => ("metrics_port", 1, 32 * MIB, 0),
        };
        Row { name, weight, bytes_max, requests_min }
    }

    /// As in metrics and in `status`.
    pub fn name(self) -> &'static str {
        self.row(0).name
    }

    /// Whether it is full on a healthy member.
    pub fn is_cache(self) -> bool {
        matches!(self, Self::BlockCache | Self::WriteBuffer)
    }
}

/// The size of each share, by [`Share`].
pub(super) fn divide(limit_bytes: usize, request_bytes_max: usize) -> [usize; Share::ALL.len()] {
    let mut rows = Share::ALL.map(|share| (share, share.row(limit_bytes)));
    // First those that reach their maximum first.
    rows.sort_by_key(|(_, row)| row.bytes_max / row.weight);
    let mut bytes_left = limit_bytes / 8 * SHARED_EIGHTHS;
    let mut weight_left: usize = rows.iter().map(|(_, row)| row.weight).sum();
    let mut sizes = [0; Share::ALL.len()];
    for (share, row) in rows {
        let bytes = (bytes_left / weight_left * row.weight).min(row.bytes_max);
        (bytes_left, weight_left) = (bytes_left - bytes, weight_left - row.weight);
        sizes[share as usize] = bytes.max(row.requests_min * request_bytes_max);
    }
    sizes
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST_BYTES: usize = 3 * MIB / 2;

    fn mib_of(limit_mib: usize, request_bytes: usize) -> [usize; Share::ALL.len()] {
        divide(limit_mib * MIB, request_bytes).map(|bytes| bytes / MIB)
    }

    #[test]
    fn shares_leave_the_reserve_and_grow_with_the_limit() {
        let mut before = [1; Share::ALL.len()];
        for limit_mib in (256..=256 * 1024).step_by(64) {
            let (sum, sizes): (usize, _) =
                (divide(limit_mib * MIB, REQUEST_BYTES).iter().sum(), mib_of(limit_mib, REQUEST_BYTES));
            assert!(sum <= limit_mib * MIB / 8 * 5, "{limit_mib} MiB: {sizes:?}");
            assert!(sizes.iter().zip(before).all(|(now, before)| *now >= before), "{limit_mib} MiB: {sizes:?}");
            before = sizes;
        }
    }

    /// `docs/operate/memory.md` has these numbers.
    #[test]
    fn small_limit_is_divided_by_weight_and_a_large_one_fills_every_share() {
        assert!(Share::ALL.into_iter().enumerate().all(|(index, share)| share as usize == index));
        assert_eq!(mib_of(1024, REQUEST_BYTES), [96, 128, 48, 128, 32, 32, 48, 32, 16, 64, 16]);
        assert_eq!(mib_of(8192, REQUEST_BYTES), [128, 128, 256, 2048, 128, 256, 256, 256, 256, 1024, 32]);
    }

    #[test]
    fn small_limit_still_holds_the_largest_request() {
        let sizes = mib_of(256, 48 * MIB);
        let of_requests = [Share::PartialRequests, Share::Calls, Share::WaitingWrites];
        assert_eq!(of_requests.map(|share| sizes[share as usize] / 48), [6, 8, 5]);
    }
}
