//! What the operator reads in each phase.

use holdfast_client::proto::v1::{MigrationProgress, MigrationSource, SourceClients};

use super::cutover::needs_confirmation;
use super::source::to_url;
use super::*;
use crate::output::{Format, Printer};

fn status_in(phase: MigrationPhase, prefix: &'static str) -> MigrationStatus {
    let source =
        MigrationSource { endpoints: vec!["http://e1:2379".into()], prefix: prefix.into(), bytes_per_s_max: 0 };
    MigrationStatus { phase: phase.into(), source: Some(source), fence_id: 255, ..MigrationStatus::default() }
}

fn render(format: Format, status: MigrationStatus, is_confirmed: bool) -> String {
    String::from_utf8(Printer::render(format, &Report { status, is_confirmed })).expect("text")
}

fn member(endpoint: &str, error: &str, watch_streams: u64) -> SourceClients {
    SourceClients { endpoint: endpoint.into(), error: error.into(), watch_streams, ..SourceClients::default() }
}

#[test]
fn every_phase_ends_with_its_next_step() {
    let phases = [
        (MigrationPhase::None, "none", "migrate start"),
        (MigrationPhase::Copying, "copying", "migrate status"),
        (MigrationPhase::Following, "following", "migrate cutover"),
        (MigrationPhase::CuttingOver, "cutting_over", "migrate cutover"),
        (MigrationPhase::Moved, "moved", "migrate finish"),
        (MigrationPhase::Finished, "finished", "delete it"),
        (MigrationPhase::Aborted, "aborted", "migrate start"),
        (MigrationPhase::Failed, "failed", "empty the members"),
    ];
    for (phase, name, next) in phases {
        let text = render(Format::Simple, status_in(phase, ""), true);
        assert!(text.lines().last().is_some_and(|last| last.starts_with("Next: ") && last.contains(next)), "{text}");
        assert!(render(Format::Json, status_in(phase, ""), true).contains(&format!(r#""phase":"{name}""#)));
        assert!(!render(Format::Simple, status_in(phase, "app/"), true).contains("etcd"), "{name}");
    }
}

#[test]
fn problem_replaces_the_advice_to_cut_over() {
    let progress = Some(MigrationProgress { problem: "wrong password".into(), ..MigrationProgress::default() });
    let text = render(Format::Simple, MigrationStatus { progress, ..status_in(MigrationPhase::Following, "") }, true);
    assert!(text.contains("Problem: wrong password\n") && !text.contains("migrate cutover"), "{text}");
}

/// A member that still follows may have missed the start of a cut-over.
#[test]
fn without_quorum_fence_is_lifted_only_after_members_are_stopped() {
    let lifts = [("", "etcdctl --endpoints http://e1:2379 alarm disarm"), ("app/", "on prefix-writes --prefix app/")];
    for (prefix, lift) in lifts {
        for phase in [MigrationPhase::Following, MigrationPhase::CuttingOver] {
            let text = render(Format::Simple, status_in(phase, prefix), false);
            assert!(text.find("Stop ALL members").expect("a warning") < text.find(lift).expect("a command"), "{text}");
            assert!(!render(Format::Simple, status_in(phase, prefix), true).contains(lift));
        }
        assert!(!render(Format::Simple, status_in(MigrationPhase::Moved, prefix), false).contains(lift));
    }
}

#[test]
fn unreadable_metrics_are_not_reported_as_no_clients() {
    let shown = |clients: &[SourceClients]| (output::client_lines(clients).join("; "), needs_confirmation(clients));
    let (idle, down) = (member("e1", "", 0), member("e2", "timeout", 0));
    assert_eq!(shown(&[]), (String::new(), false));
    assert_eq!(shown(std::slice::from_ref(&idle)), ("no sign of any".into(), false));
    assert_eq!(shown(&[idle.clone(), down.clone()]), ("unknown at e2: timeout".into(), false));
    assert_eq!(shown(&[down]), ("unknown at e2: timeout".into(), true));
    assert_eq!(shown(&[idle, member("e3", "", 2)]), ("2 watch streams at e3".into(), true));
}

#[test]
fn scheme_of_source_follows_tls_files() {
    let url = |endpoint, has_tls| to_url(endpoint, has_tls).ok();
    assert_eq!(url("e1:2379", false).as_deref(), Some("http://e1:2379"));
    assert_eq!(url("e1:2379", true).as_deref(), Some("https://e1:2379"));
    assert_eq!(url("https://e1:2379/", false).as_deref(), Some("https://e1:2379"));
    assert_eq!([url("http://e1:2379", true), url("unix://etcd.sock", false), url("", false)], [None, None, None]);
}
