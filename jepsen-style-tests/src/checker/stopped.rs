//! A node stops by itself only for a cause that the campaign injected.

/// In the reason of a member that has learned of its removal.
pub const REMOVED: &str = "removed from cluster";
/// One of them is in each reason that a disk fault explains.
const DISK_ERRORS: [&str; 3] = ["Input/output error", "No space left on device", "corrupt"];
/// No fault explains these, even if the message has a disk error.
const BUGS: [&str; 2] = ["panic", "invariant violated"];

/// What the campaign has done to a node so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Causes {
    pub had_disk_fault: bool,
    /// Or its removal was requested.
    pub is_removed: bool,
}

/// Whether `causes` explain a stop with this reason.
pub fn is_expected(reason: &str, causes: Causes) -> bool {
    let mentions = |texts: &[&str]| texts.iter().any(|text| reason.contains(text));
    if reason.contains(REMOVED) {
        return causes.is_removed;
    }
    causes.had_disk_fault && mentions(&DISK_ERRORS) && !mentions(&BUGS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: Causes = Causes { had_disk_fault: false, is_removed: false };

    #[test]
    fn stop_needs_its_cause() {
        let (write, removal) = ("wal write failed: Input/output error (os error 5)", "member removed from cluster");
        let (faulty, removed) = (Causes { had_disk_fault: true, ..NONE }, Causes { is_removed: true, ..NONE });
        assert!(is_expected(write, faulty) && is_expected(removal, removed));
        assert!(!is_expected(write, NONE) && !is_expected(write, removed) && !is_expected(removal, faulty));
    }

    #[test]
    fn disk_fault_explains_no_other_reason() {
        for reason in [
            "startup failed: listen failed: address already in use",
            "raft invariant violated: applied index decreased",
            "stale data directory",
            "task panicked: apply: Input/output error (os error 5)",
        ] {
            assert!(!is_expected(reason, Causes { had_disk_fault: true, is_removed: true }), "{reason}");
        }
    }
}
