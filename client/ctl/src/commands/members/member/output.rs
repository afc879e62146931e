//! Output of `member`.

use holdfast_client::proto::etcdserverpb::{Member, MemberAddResponse, MemberListResponse, ResponseHeader};

use crate::output::{ByteStyle, Object, Simple, Table, Tabular, lines, to_json};
use crate::text::printable;

pub(super) struct MemberAdded {
    /// The name given on the command line; the server learns it when the member starts.
    pub(super) name: String,
    pub(super) answer: MemberAddResponse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberChange {
    Removed,
    Updated,
    Promoted,
}

pub(super) struct MemberChanged {
    pub(super) id: u64,
    pub(super) change: MemberChange,
    pub(super) header: Option<ResponseHeader>,
    pub(super) members: Vec<Member>,
}

pub(crate) struct MemberDecommissioned {
    pub(super) name: String,
    pub(super) header: Option<ResponseHeader>,
}

/// A member that never started has no name.
fn has_started(member: &Member) -> bool {
    !member.name.is_empty()
}

/// The columns of `member list`, for simple output and tables.
fn member_cells(member: &Member) -> Vec<String> {
    vec![
        format!("{:x}", member.id),
        if has_started(member) { "started" } else { "unstarted" }.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

fn cluster_id(header: Option<&ResponseHeader>) -> u64 {
    header.map_or(0, |header| header.cluster_id)
}

impl Simple for MemberListResponse {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        lines(self.members.iter().map(|member| member_cells(member).join(", ")))
    }
}

impl Tabular for MemberListResponse {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let head = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
        Some(vec![Table::new(&head, self.members.iter().map(member_cells))])
    }
}

impl Simple for MemberAdded {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let added = self.answer.member.clone().unwrap_or_default();
        let cluster = cluster_id(self.answer.header.as_ref());
        let mut everyone = Vec::new();
        for member in &self.answer.members {
            let name = if member.id == added.id { &self.name } else { &member.name };
            // Another member that has not started has no name yet.
            if !name.is_empty() {
                everyone.extend(member.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
            }
        }
        let (name, everyone, urls) = (&self.name, printable(&everyone.join(",")), added.peer_ur_ls.join(","));
        let id = added.id;
        format!(
            "Member {id:16x} added to cluster {cluster:16x}\n\nETCD_NAME=\"{name}\"\n\
             ETCD_INITIAL_CLUSTER=\"{everyone}\"\nETCD_INITIAL_ADVERTISE_PEER_URLS=\"{urls}\"\n\
             ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
        )
        .into_bytes()
    }
}

impl Tabular for MemberAdded {}

impl Simple for MemberChanged {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let done = match self.change {
            MemberChange::Removed => "removed from",
            MemberChange::Updated => "updated in",
            MemberChange::Promoted => "promoted in",
        };
        let cluster = cluster_id(self.header.as_ref());
        format!("Member {:16x} {done} cluster {cluster:16x}\n", self.id).into_bytes()
    }
}

impl Tabular for MemberChanged {}

impl Simple for MemberDecommissioned {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let cluster = cluster_id(self.header.as_ref());
        format!("Member {} decommissioned from cluster {cluster:x}\n", printable(&self.name)).into_bytes()
    }
}

impl Tabular for MemberDecommissioned {}

to_json!(
    MemberDecommissioned: done => Object::default().message("header", done.header.as_ref()),

    Member: member => Object::default()
        .unless_zero("ID", member.id)
        .unless_zero("name", &member.name)
        .unless_zero("peerURLs", &member.peer_ur_ls)
        .unless_zero("clientURLs", &member.client_ur_ls)
        .unless_zero("isLearner", member.is_learner),

    MemberListResponse: answer => Object::default()
        .message("header", answer.header.as_ref())
        .messages("members", &answer.members),

    MemberAdded: added => Object::default()
        .message("header", added.answer.header.as_ref())
        .message("member", added.answer.member.as_ref())
        .messages("members", &added.answer.members),

    MemberChanged: changed => Object::default()
        .message("header", changed.header.as_ref())
        .messages("members", &changed.members),
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_cluster_of_added_member_omits_unnamed_members() {
        let member = |id: u64, name: &str| Member {
            id,
            name: name.to_owned(),
            peer_ur_ls: vec![format!("http://n{id}:2380")],
            ..Member::default()
        };
        let members = vec![member(1, "n1"), member(4, ""), member(5, "")];
        let answer = MemberAddResponse { member: Some(member(5, "")), members, ..MemberAddResponse::default() };
        let added = MemberAdded { name: "n5".to_owned(), answer };
        let shown = String::from_utf8(added.simple(ByteStyle::Raw)).expect("text");
        assert!(shown.contains("ETCD_INITIAL_CLUSTER=\"n1=http://n1:2380,n5=http://n5:2380\"\n"), "{shown}");
    }
}
