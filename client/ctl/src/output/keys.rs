//! Output of keys and values, which `put`, `get`, `del`, `txn`, `watch`, `lock` and `elect` share.

use holdfast_client::proto::etcdserverpb::response_op::Response;
use holdfast_client::proto::etcdserverpb::{DeleteRangeResponse, PutResponse, RangeResponse, ResponseOp, TxnResponse};
use holdfast_client::proto::mvccpb::KeyValue;

use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, to_json};

/// What `get` prints for each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueStyle {
    Pairs,
    Values,
    Count,
}

pub(crate) struct Listing {
    pub(crate) answer: RangeResponse,
    pub(crate) style: ValueStyle,
}

fn pair(out: &mut Vec<u8>, kv: &KeyValue, bytes: ByteStyle) {
    for part in [&kv.key, &kv.value] {
        out.extend(bytes.show(part));
        out.push(b'\n');
    }
}

pub(crate) fn pairs<'a>(kvs: impl IntoIterator<Item = &'a KeyValue>, bytes: ByteStyle) -> Vec<u8> {
    let mut out = Vec::new();
    kvs.into_iter().for_each(|kv| pair(&mut out, kv, bytes));
    out
}

impl Simple for PutResponse {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let mut out = self.sum.map_or_else(|| "OK\n".to_owned(), |sum| format!("{sum}\n")).into_bytes();
        out.extend(pairs(&self.prev_kv, bytes));
        out
    }
}

impl Tabular for PutResponse {}

impl Simple for Listing {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        match self.style {
            ValueStyle::Pairs => pairs(&self.answer.kvs, bytes),
            ValueStyle::Count => format!("{}\n", self.answer.count).into_bytes(),
            ValueStyle::Values => {
                let line = |kv: &KeyValue| [bytes.show(&kv.value), vec![b'\n']].concat();
                self.answer.kvs.iter().flat_map(line).collect()
            }
        }
    }
}

impl Tabular for Listing {
    fn table(&self, bytes: ByteStyle) -> Option<Vec<Table>> {
        let show = |part: &[u8]| bytes.escaped(part);
        let rows = self.answer.kvs.iter().map(|kv| {
            let lease = if kv.lease == 0 { String::new() } else { format!("{:016x}", kv.lease) };
            let numbers = [kv.create_revision, kv.mod_revision, kv.version].map(|number| number.to_string());
            [vec![show(&kv.key), show(&kv.value)], numbers.to_vec(), vec![lease]].concat()
        });
        Some(vec![Table::new(&["KEY", "VALUE", "CREATED AT", "MODIFIED AT", "VERSION", "LEASE"], rows)])
    }
}

impl Simple for RangeResponse {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        pairs(&self.kvs, bytes)
    }
}

impl Simple for DeleteRangeResponse {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let mut out = format!("{}\n", self.deleted).into_bytes();
        out.extend(pairs(&self.prev_kvs, bytes));
        out
    }
}

impl Tabular for DeleteRangeResponse {}

impl Simple for TxnResponse {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let mut out = if self.succeeded { b"SUCCESS\n".to_vec() } else { b"FAILURE\n".to_vec() };
        for response in self.responses.iter().filter_map(|op| op.response.as_ref()) {
            out.push(b'\n');
            out.extend(match response {
                Response::ResponseRange(answer) => answer.simple(bytes),
                Response::ResponsePut(answer) => answer.simple(bytes),
                Response::ResponseDeleteRange(answer) => answer.simple(bytes),
                Response::ResponseTxn(answer) => answer.simple(bytes),
            });
        }
        out
    }
}

impl Tabular for TxnResponse {}

to_json!(
    KeyValue: kv => Object::default()
        .bytes("key", &kv.key)
        .unless_zero("create_revision", kv.create_revision)
        .unless_zero("mod_revision", kv.mod_revision)
        .unless_zero("version", kv.version)
        .bytes("value", &kv.value)
        .unless_zero("lease", kv.lease),

    // With a TTL, also the fields of `lease grant`.
    PutResponse: put => put.sum.into_iter().fold(
        Object::default()
            .message("header", put.header.as_ref())
            .message("prev_kv", put.prev_kv.as_ref())
            .unless_zero("ID", put.lease)
            .unless_zero("TTL", put.ttl),
        |object, sum| object.always("sum", sum),
    ),

    RangeResponse: range => Object::default()
        .message("header", range.header.as_ref())
        .messages("kvs", &range.kvs)
        .unless_zero("more", range.more)
        .unless_zero("count", range.count),

    Listing: listing => listing.answer.json(),

    DeleteRangeResponse: delete => Object::default()
        .message("header", delete.header.as_ref())
        .unless_zero("deleted", delete.deleted)
        .messages("prev_kvs", &delete.prev_kvs),

    TxnResponse: txn => Object::default()
        .message("header", txn.header.as_ref())
        .unless_zero("succeeded", txn.succeeded)
        .messages("responses", &txn.responses),

    ResponseOp: op => Object::default().always("Response", match &op.response {
        None => Json::Null,
        Some(Response::ResponseRange(range)) => Object::default().always("response_range", range.json()).into(),
        Some(Response::ResponsePut(put)) => Object::default().always("response_put", put.json()).into(),
        Some(Response::ResponseDeleteRange(delete)) => {
            Object::default().always("response_delete_range", delete.json()).into()
        }
        Some(Response::ResponseTxn(txn)) => Object::default().always("response_txn", txn.json()).into(),
    }),
);
