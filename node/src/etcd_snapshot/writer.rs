//! Converts a view of the state to the buckets of an etcd database.
//!
//! ```text
//! bucket          key                                         value
//! -------------   -----------------------------------------   ----------------------------------------------
//! key             main revision u64 BE | _ | sub u64 BE | t    encoded mvccpb.KeyValue; t: deletion, with the key only
//! lease           id i64 BE                                   encoded leasepb.Lease: id, TTL in seconds
//! auth            authEnabled, authRevision                   one byte; u64 BE
//! authUsers       name                                        encoded authpb.User
//! authRoles       name                                        encoded authpb.Role
//! alarm           encoded AlarmMember                         empty
//! members         id in hex                                   JSON
//! cluster         clusterVersion                              text
//! meta            consistent_index, term                      u64 BE, of the last applied entry
//! meta            confState                                   JSON: the voters
//! meta            scheduledCompactRev, finishedCompactRev     as in bucket key
//! holdfastOrigin  origin                                      encoded holdfast.peer.v1.BackupOrigin
//! holdfastIdempotency, holdfastPolicy                         rows of the state; only if there are any
//! ```
//!
//! Revisions have the same meaning in both formats. Token secrets are not exported. etcd ignores the last three
//! buckets.

use std::collections::BTreeSet;
use std::io;
use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use holdfast_backup::encryption::{FileEncryptor, Key};
use holdfast_base::env::DiskFile;
use holdfast_base::types::Revision;
use holdfast_proto::mvccpb::KeyValue;
use holdfast_proto::peer::Membership;
use holdfast_store::auth::{self, AuthState};
use holdfast_store::mvcc::{self, Event, EventKind, EventRevision, ReadError, RevisionBounds};
use holdfast_store::storage::{Column, Scan, View};
use holdfast_store::{lease, policy, state};
use prost::Message;
use sha2::{Digest as _, Sha256};

use super::bbolt_writer::{self, BboltEntry, Child, FIRST_PAGE, LeafSize, PAGE_BYTES, TreeWriter};

pub(super) const ORIGIN_BUCKET: &str = "holdfastOrigin";
pub(super) const IDEMPOTENCY_BUCKET: &str = "holdfastIdempotency";
pub(super) const POLICY_BUCKET: &str = "holdfastPolicy";
/// The first key of these two: the newest revision. etcd keeps them while it goes on, and then they are outdated.
pub(super) const SAVED_AT: &[u8] = b"\0revision";

/// The oldest etcd release that can restore the file. Later ones migrate it.
pub const STORAGE_VERSION: &str = "3.5.0";

/// The layout. All chunks must be generated from the planned view, or an equivalent one.
#[derive(Debug)]
pub struct SnapshotWriter {
    /// All pages before those of history.
    head: Bytes,
    leaves: Vec<Leaf>,
    first_leaf_page: u64,
    /// Above the leaves.
    branches: Bytes,
}

/// Consecutive events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leaf {
    first: EventRevision,
    kind: EventKind,
    /// Relative to the first page of history.
    page: u64,
    pages: u64,
}

impl SnapshotWriter {
    pub fn plan(view: &dyn View) -> Result<Self, ReadError> {
        let leaves = leaves(view)?;
        // The meta pages are filled in at the end.
        let (mut head, mut tops) = (BytesMut::zeroed(FIRST_PAGE as usize * PAGE_BYTES), Vec::new());
        for (name, entries) in small_buckets(view)? {
            let mut tree = TreeWriter::new(&mut head);
            entries.into_iter().for_each(|entry| tree.push(entry));
            tops.push((name, tree.finish()));
        }
        tops.extend(write_own_buckets(view, &mut head)?);
        let buckets_page = (head.len() / PAGE_BYTES) as u64;
        let first_leaf_page = buckets_page + 1;
        let mut children = Vec::with_capacity(leaves.len());
        for leaf in &leaves {
            children.push(Child { first: key_of(leaf.first, leaf.kind), page: first_leaf_page + leaf.page });
        }
        let behind_leaves = first_leaf_page + leaves.last().map_or(0, |leaf| leaf.page + leaf.pages);
        let (top, branches) = bbolt_writer::branches(children, behind_leaves);
        tops.push(("key", (!leaves.is_empty()).then_some(top)));
        tops.sort_by_key(|(name, _)| *name);
        head.extend_from_slice(&bbolt_writer::buckets(buckets_page, &tops));
        let end = behind_leaves + (branches.len() / PAGE_BYTES) as u64;
        head[..FIRST_PAGE as usize * PAGE_BYTES].copy_from_slice(&bbolt_writer::meta_pages(buckets_page, end));
        Ok(Self { head: head.freeze(), leaves, first_leaf_page, branches: branches.freeze() })
    }

    pub fn total_bytes(&self) -> u64 {
        let leaves = self.leaves.last().map_or(0, |leaf| leaf.page + leaf.pages);
        self.head.len() as u64 + leaves * PAGE_BYTES as u64 + self.branches.len() as u64
    }

    /// Writes the whole file, with its digest.
    pub fn write_to(&self, view: &dyn View, file: &dyn DiskFile, key: Option<&Key>) -> io::Result<()> {
        let (mut hasher, mut encryptor, mut offset) = (Sha256::new(), key.map(FileEncryptor::new), 0);
        let mut write = |plain: &[u8]| {
            let encrypted = encryptor.as_mut().map(|encryptor| encryptor.push(plain));
            let stored = encrypted.as_deref().unwrap_or(plain);
            file.write_all_at(stored, offset).map(|()| offset += stored.len() as u64)
        };
        for number in 0.. {
            let Some(chunk) = self.chunk(view, number).map_err(io::Error::other)? else { break };
            hasher.update(&chunk);
            write(&chunk)?;
        }
        write(&hasher.finalize())?;
        encryptor.map_or(Ok(()), |encryptor| file.write_all_at(&encryptor.finish(), offset))
    }

    /// Counts from 0. `None` after the last chunk.
    pub fn chunk(&self, view: &dyn View, number: usize) -> Result<Option<Bytes>, ReadError> {
        let Some(leaf) = number.checked_sub(1) else { return Ok(Some(self.head.clone())) };
        match self.leaves.get(leaf) {
            Some(planned) => self.leaf(view, *planned, self.leaves.get(leaf + 1)).map(Some),
            None if leaf == self.leaves.len() => Ok(Some(self.branches.clone())),
            None => Ok(None),
        }
    }

    fn leaf(&self, view: &dyn View, leaf: Leaf, behind: Option<&Leaf>) -> Result<Bytes, ReadError> {
        let mut entries = Vec::new();
        mvcc::scan_events(view, leaf.first, &mut |event| {
            if behind.is_some_and(|behind| event.rev >= behind.first) {
                return ControlFlow::Break(());
            }
            entries.push(BboltEntry { key: key_of(event.rev, event.kind), value: value_of(&event).encode_to_vec() });
            ControlFlow::Continue(())
        })?;
        Ok(bbolt_writer::leaf(self.first_leaf_page + leaf.page, &entries).freeze())
    }
}

fn leaves(view: &dyn View) -> Result<Vec<Leaf>, ReadError> {
    let mut leaves: Vec<Leaf> = Vec::new();
    let mut size = LeafSize::default();
    mvcc::scan_events(view, EventRevision::start_of(Revision(0)), &mut |event| {
        let (key_bytes, value_bytes) = (key_of(event.rev, event.kind).len(), value_of(&event).encoded_len());
        if leaves.is_empty() || !size.has_space(key_bytes, value_bytes) {
            let page = leaves.last().map_or(0, |leaf| leaf.page + leaf.pages);
            leaves.push(Leaf { first: event.rev, kind: event.kind, page, pages: 0 });
            size = LeafSize::default();
        }
        size.add(key_bytes, value_bytes);
        if let Some(leaf) = leaves.last_mut() {
            leaf.pages = size.pages();
        }
        ControlFlow::Continue(())
    })?;
    Ok(leaves)
}

fn key_of(rev: EventRevision, kind: EventKind) -> Vec<u8> {
    let encoded = rev.encode();
    let mut key = [&encoded[..8], b"_", &encoded[8..]].concat();
    if kind == EventKind::Delete {
        key.push(b't');
    }
    key
}

fn value_of(event: &Event) -> KeyValue {
    let mut kv = event.to_key_value();
    if event.kind == EventKind::Delete {
        kv.mod_revision = 0;
    }
    kv
}

/// etcd's `leasepb.Lease`, not part of its API.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseRow {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

/// etcd's buckets, except history, and the origin.
fn small_buckets(view: &dyn View) -> Result<Vec<(&'static str, Vec<BboltEntry>)>, ReadError> {
    let entry = |key: &[u8], value: Vec<u8>| BboltEntry { key: key.to_vec(), value };
    let leases = lease::leases(view)?
        .into_iter()
        .map(|(id, ttl_s)| entry(&(id.0 as u64).to_be_bytes(), LeaseRow { id: id.0, ttl: ttl_s }.encode_to_vec()));
    let auth = AuthState::load(view)?;
    let auth = vec![
        entry(b"authEnabled", vec![u8::from(auth.is_enabled)]),
        entry(b"authRevision", auth.revision.to_be_bytes().to_vec()),
    ];
    let users = auth::users(view)?.into_iter().map(|user| entry(&user.fields.name, user.fields.encode_to_vec()));
    let roles = auth::roles(view)?.into_iter().map(|role| entry(&role.name, role.encode_to_vec()));
    let alarms = state::alarms(view)?.into_iter().map(|alarm| entry(&alarm.encode_to_vec(), Vec::new()));
    let version = vec![entry(b"clusterVersion", STORAGE_VERSION.into())];
    Ok(vec![
        ("alarm", sorted(alarms.collect())),
        ("auth", auth),
        ("authRoles", sorted(roles.collect())),
        ("authUsers", sorted(users.collect())),
        ("cluster", version),
        (ORIGIN_BUCKET, vec![entry(b"origin", state::origin(view)?.encode_to_vec())]),
        ("lease", sorted(leases.collect())),
        ("members", sorted(members(view)?)),
        ("members_removed", Vec::new()),
        ("meta", meta(view)?),
    ])
}

/// Returns the root pages of those that have rows. Rows go straight into `file`, because records can take 256 MiB.
fn write_own_buckets(view: &dyn View, file: &mut BytesMut) -> Result<Vec<(&'static str, Option<u64>)>, ReadError> {
    let saved_at = BboltEntry { key: SAVED_AT.to_vec(), value: mvcc::revision(view)?.0.to_be_bytes().to_vec() };
    let push = |tree: &mut TreeWriter<'_>, key: &[u8], row: &[u8]| {
        if tree.is_empty() {
            tree.push(saved_at.clone());
        }
        tree.push(BboltEntry { key: key.to_vec(), value: row.to_vec() });
    };
    let mut records = TreeWriter::new(file);
    view.scan(Column::Idempotency, Scan { from: b"", to: None, backwards: false }, &mut |key, row| {
        push(&mut records, key, row);
        ControlFlow::Continue(())
    })?;
    let records = (IDEMPOTENCY_BUCKET, records.finish());
    let mut policy_rows = TreeWriter::new(file);
    policy::scan_rows(view, &mut |key, row| push(&mut policy_rows, key, row))?;
    Ok([records, (POLICY_BUCKET, policy_rows.finish())].into_iter().filter(|(_, top)| top.is_some()).collect())
}

fn sorted(mut entries: Vec<BboltEntry>) -> Vec<BboltEntry> {
    entries.sort_by(|one, other| one.key.cmp(&other.key));
    entries
}

fn voters(membership: &Membership) -> BTreeSet<u64> {
    membership.configs.iter().flat_map(|set| set.member_ids.iter().copied()).collect()
}

fn members(view: &dyn View) -> Result<Vec<BboltEntry>, ReadError> {
    let Some((_, membership)) = state::membership(view)? else { return Ok(Vec::new()) };
    let voters = voters(&membership);
    let members = membership.members.into_iter().map(|member| {
        let mut json = serde_json::json!({
            "id": member.id,
            "peerURLs": member.peer_urls,
            "name": member.name,
            "clientURLs": member.client_urls,
        });
        if !voters.contains(&member.id) {
            json["isLearner"] = true.into();
        }
        BboltEntry { key: format!("{:x}", member.id).into_bytes(), value: json.to_string().into_bytes() }
    });
    Ok(members.collect())
}

fn meta(view: &dyn View) -> Result<Vec<BboltEntry>, ReadError> {
    let number = |name: &[u8], number: u64| BboltEntry { key: name.to_vec(), value: number.to_be_bytes().to_vec() };
    let applied = state::applied(view)?.unwrap_or_default();
    let mut entries = vec![number(b"consistent_index", applied.index), number(b"term", applied.term)];
    if let Some((_, membership)) = state::membership(view)? {
        let voters = voters(&membership);
        let learners = membership.members.iter().map(|member| member.id).filter(|id| !voters.contains(id));
        let json = serde_json::json!({
            "voters": voters,
            "learners": learners.collect::<Vec<_>>(),
            "auto_leave": false,
        });
        entries.push(BboltEntry { key: b"confState".to_vec(), value: json.to_string().into_bytes() });
    }
    if let Some(compacted) = RevisionBounds::load(view)?.compacted {
        let rev = key_of(EventRevision::start_of(compacted), EventKind::Put);
        entries.push(BboltEntry { key: b"finishedCompactRev".to_vec(), value: rev.clone() });
        entries.push(BboltEntry { key: b"scheduledCompactRev".to_vec(), value: rev });
    }
    Ok(sorted(entries))
}

#[cfg(test)]
#[path = "writer_tests.rs"]
pub(super) mod tests;
