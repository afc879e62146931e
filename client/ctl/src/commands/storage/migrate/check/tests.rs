//! The findings for given facts.

use holdfast_client::proto::etcdserverpb::{AlarmMember, Member, ResponseHeader, StatusResponse};
use holdfast_client::proto::v1::MigrationPhase;

use super::findings::find;
use super::pages::{Pages, V2Api, parse_flags};
use super::survey::{SourceFacts, TargetFacts};
use super::*;

fn answer(cluster_id: u64, member_id: u64) -> Result<StatusResponse, String> {
    let header = Some(ResponseHeader { cluster_id, member_id, ..ResponseHeader::default() });
    Ok(StatusResponse { header, ..StatusResponse::default() })
}

/// One member of 1 GB, whose copy takes 40 s.
fn etcd(command_line: &str) -> SourceFacts {
    let words: Vec<_> = ["etcd"].into_iter().chain(command_line.split_whitespace()).collect();
    let flags = parse_flags(&serde_json::json!({ "cmdline": words }).to_string());
    SourceFacts {
        endpoints: vec![("http://e1".into(), answer(7, 1))],
        version: "3.5.21".into(),
        cluster_id: 7,
        size_bytes: 1_000_000_000,
        in_use_bytes: 1_000_000_000,
        writes_per_s: 100,
        pages: Pages { flags, quota_bytes: Some(2 << 30), v2: Some(V2Api::Off), compact_revision: None },
        ..SourceFacts::default()
    }
}

fn empty() -> TargetFacts {
    TargetFacts { cluster_id: 8, feature_level: 5, quota_bytes: 8 << 30, ..TargetFacts::default() }
}

/// The findings of one topic, each with its severity.
fn about(topic: &str, source: &SourceFacts, target: &TargetFacts) -> String {
    let found = find(source, Ok(target)).into_iter().filter(|finding| finding.topic == topic);
    found.map(|finding| format!("{:?}: {}\n", finding.severity, finding.text)).collect()
}

fn is_blocked(source: &SourceFacts, target: &TargetFacts) -> bool {
    find(source, Ok(target)).iter().any(|finding| finding.severity == Severity::Blocker)
}

#[test]
fn only_real_obstacles_prevent_the_move() {
    assert!(!is_blocked(&etcd(""), &empty()));
    assert!(find(&etcd(""), Err("down")).iter().all(|finding| finding.severity != Severity::Blocker));
    let holdfast = || SourceFacts { has_prefix: true, feature_level: Some(5), ..etcd("") };
    assert!(!is_blocked(&holdfast(), &empty()));
    let sources = [
        SourceFacts { alarms: vec![AlarmMember { member_id: 1, alarm: 1 }], ..etcd("") },
        SourceFacts { endpoints: vec![("http://e1".into(), answer(9, 1))], ..etcd("") },
        SourceFacts { has_prefix: true, ..etcd("") },
        SourceFacts { feature_level: Some(4), ..holdfast() },
        SourceFacts { split_leases: vec![3], ..holdfast() },
    ];
    sources.iter().for_each(|source| assert!(is_blocked(source, &empty()), "{source:?}"));
    let targets = [
        TargetFacts { cluster_id: 7, ..empty() },
        TargetFacts { is_secondary: true, ..empty() },
        TargetFacts { feature_level: 4, ..empty() },
        TargetFacts { contents: vec!["leases"], ..empty() },
        TargetFacts { has_auth: true, ..empty() },
        TargetFacts { migration: Some((MigrationPhase::Failed, 7)), ..empty() },
        TargetFacts { migration: Some((MigrationPhase::Aborted, 9)), ..empty() },
    ];
    targets.iter().for_each(|target| assert!(is_blocked(&etcd(""), target), "{target:?}"));
    assert!(!is_blocked(&etcd(""), &TargetFacts { migration: Some((MigrationPhase::Aborted, 7)), ..empty() }));
}

#[test]
fn old_member_with_authentication_is_reported_before_the_cutover() {
    let about_cutover = |has_auth, version: &str| {
        let status = |version: &str| answer(7, 1).map(|it| StatusResponse { version: version.to_owned(), ..it });
        let endpoints = vec![("http://e1".into(), status("3.5.36")), ("http://e2".into(), status(version))];
        about("cut-over", &SourceFacts { endpoints, has_auth, ..etcd("") }, &empty())
    };
    assert!(about_cutover(true, "3.5.35").starts_with("Warning: it will be rejected"));
    assert_eq!([about_cutover(false, "3.5.35"), about_cutover(true, "3.6.0")], ["", ""]);
}

#[test]
fn retention_is_compared_with_the_copy_time() {
    let is_short = |source: &SourceFacts| !about("retention", source, &empty()).is_empty();
    let cases = [
        ("", false),
        ("--auto-compaction-retention 0", false),
        ("--auto-compaction-retention 1", false),
        ("--auto-compaction-retention=5m", false),
        ("-auto-compaction-retention=1m", true),
        ("--auto-compaction-mode revision --auto-compaction-retention 0", false),
        ("--auto-compaction-mode revision --auto-compaction-retention 1000", true),
        ("--auto-compaction-mode revision --auto-compaction-retention 100000", false),
    ];
    for (flags, expected) in cases {
        assert_eq!(is_short(&etcd(flags)), expected, "{flags}");
    }
    assert!(is_short(&SourceFacts { is_kubernetes: true, size_bytes: 8_000_000_000, ..etcd("") }));
}

#[test]
fn flags_that_etcd_does_not_show_are_unknown() {
    let unknown = about("flags", &etcd("--debug --max-txn-ops 1024"), &empty());
    assert!(unknown.starts_with("Unknown: --auto-compaction-retention, --max-request-bytes: "), "{unknown}");
    let from_file = etcd("--max-txn-ops 1024 --config-file etcd.yaml");
    assert!(about("flags", &from_file, &empty()).contains("--max-txn-ops"));
    assert_eq!(about("limits", &from_file, &empty()), "");
}

#[test]
fn limits_are_compared_with_the_new_cluster() {
    let source = etcd("--max-txn-ops=1024");
    assert_eq!(about("limits", &source, &TargetFacts { accepts_txn_ops: Some(true), ..empty() }), "");
    assert!(about("limits", &source, &TargetFacts { accepts_txn_ops: Some(false), ..empty() }).contains("less"));
    let quota = |quota_bytes| about("quota", &source, &TargetFacts { quota_bytes, ..empty() });
    assert!(quota(1 << 20).contains("source's data") && quota(1 << 30).contains("source's quota"));
    assert_eq!(quota(2 << 30), "");
}

#[test]
fn member_is_missing_unless_its_id_or_its_url_is_given() {
    let member = |id: u64| Member { id, client_ur_ls: vec![format!("http://10.0.0.{id}")], ..Member::default() };
    let endpoints = vec![("http://e1".into(), answer(7, 1)), ("http://10.0.0.2".into(), Err("down".into()))];
    let text =
        about("members", &SourceFacts { endpoints, members: [1, 2, 3].map(member).into(), ..etcd("") }, &empty());
    assert!(text.contains("10.0.0.2 does not answer") && text.contains("lacks 3 (http://10.0.0.3);"), "{text}");
}
