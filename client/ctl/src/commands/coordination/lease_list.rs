//! `lease list`: leases with their remaining times, owners and keys.
//!
//! The output extends etcdctl's: its first line, the ID as the first field of the others, and its fields in JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use holdfast_admin::prelude::*;
use holdfast_client::proto::etcdserverpb::ResponseHeader;
use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::{LeaseSummary, ListLeasesRequest};
use holdfast_client::{Client, Code, Error};

use crate::failure::Failure;
use crate::flags::values::ConsistencyArgs;
use crate::output::json::list;
use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, author, counted, lines, to_json};
use crate::session::Session;

pub(super) async fn lease_list(session: &Session, consistency: &ConsistencyArgs) -> Result<(), Failure> {
    match read_all_pages(&session.client, consistency).await {
        // etcd and earlier versions of Holdfast know only the IDs.
        Err(error) if error.code() == Some(Code::Unimplemented) => {
            session.printer.show(&session.client.leases().await?)
        }
        leases => session.printer.show(&leases?),
    }
}

struct Leases {
    header: Option<ResponseHeader>,
    leases: Vec<LeaseSummary>,
}

async fn read_all_pages(client: &Client, consistency: &ConsistencyArgs) -> Result<Leases, Error> {
    let (mut leases, mut start_id) = (Vec::new(), 0);
    loop {
        let request = ListLeasesRequest { start_id, limit: 0, serializable: consistency.is_serializable() };
        let page = client.lease_summaries(request).await?;
        leases.extend(page.leases);
        if page.next_id == 0 {
            return Ok(Leases { header: page.header, leases });
        }
        start_id = page.next_id;
    }
}

/// `55s`, or `?` if the leader has not answered.
fn remaining(lease: &LeaseSummary) -> String {
    lease.remaining_s.map_or_else(|| "?".to_owned(), |remaining_s| format!("{}s", remaining_s.max(0)))
}

/// `4 keys: a b c ...`
fn keys(lease: &LeaseSummary, style: ByteStyle) -> String {
    let count = counted(lease.key_count, "key");
    let names: Vec<_> = lease.keys.iter().map(|key| style.escaped(key)).collect();
    let more = if lease.key_count > names.len() as u64 { " ..." } else { "" };
    if names.is_empty() { count } else { format!("{count}: {}{more}", names.join(" ")) }
}

impl Simple for Leases {
    fn simple(&self, style: ByteStyle) -> Vec<u8> {
        let rows = self.leases.iter().map(|lease| {
            let ttl = format!("{} of {}s left", remaining(lease), lease.granted_s);
            let owner = lease.owner.as_ref().map_or_else(
                || "owner not recorded".to_owned(),
                |owner| format!("granted {} to {}", utc_text(owner.unix_ms), author::who(Some(owner))),
            );
            vec![format!("{:016x}", lease.id), ttl, owner, keys(lease, style)]
        });
        // Scripts take every line after the first for a lease, so the count replaces the head.
        let rows = Table::new(&[""; 4], rows).plain_lines(0).into_iter().skip(1);
        lines(std::iter::once(format!("found {} leases", self.leases.len())).chain(rows))
    }
}

impl Tabular for Leases {
    fn table(&self, style: ByteStyle) -> Option<Vec<Table>> {
        let rows = self.leases.iter().map(|lease| {
            let (id, ttl) = (format!("{:016x}", lease.id), format!("{}s", lease.granted_s));
            let [granted, user, address] = author::cells(lease.owner.as_ref());
            vec![id, remaining(lease), ttl, granted, user, address, keys(lease, style)]
        });
        Some(vec![Table::new(&["LEASE", "REMAINING", "TTL", "GRANTED", "USER", "ADDRESS", "KEYS"], rows)])
    }
}

to_json!(
    Leases: all => Object::default().header_inline(all.header.as_ref()).always("leases", list(&all.leases)),

    // The names are those of `lease timetolive`.
    LeaseSummary: lease => Object::default()
        .always("id", lease.id)
        .always("id-hex", format!("{:016x}", lease.id))
        .always("ttl", lease.remaining_s.map_or(Json::Null, Json::from))
        .always("granted-ttl", lease.granted_s)
        .message("owner", lease.owner.as_ref())
        .always("key-count", lease.key_count)
        .always("keys", lease.keys.iter().map(|key| BASE64.encode(key).into()).collect::<Vec<Json>>()),
);

#[cfg(test)]
mod tests {
    use holdfast_client::proto::v1::Author;

    use super::*;

    #[test]
    fn each_line_after_the_count_begins_with_an_id() {
        let owner = Some(Author { user: "ann".into(), address: "10.0.0.7:5".into(), ..Author::default() });
        let keys = vec!["a".into(), "b\nc".into()];
        let known = LeaseSummary { id: 10, owner, granted_s: 60, remaining_s: Some(55), key_count: 4, keys };
        let leases = vec![known, LeaseSummary { id: 11, granted_s: 5, ..LeaseSummary::default() }];
        let expected = r"found 2 leases
000000000000000a  55s of 60s left  granted 1970-01-01T00:00:00Z to ann from 10.0.0.7:5  4 keys: a b\nc ...
000000000000000b  ? of 5s left     owner not recorded                                   0 keys
";
        assert_eq!(String::from_utf8(Leases { header: None, leases }.simple(ByteStyle::Raw)).unwrap(), expected);
    }
}
