//! JSON in etcdctl's format.
//!
//! etcdctl prints Go structures, whose field names, order and omissions make up its format: protobuf messages omit zero
//! fields, etcdctl's own structures do not. There is a method here for both, so each response reads as the list
//! of its fields.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use holdfast_client::proto::etcdserverpb::ResponseHeader;
use serde::ser::{Serialize, SerializeMap, Serializer};

pub(crate) trait ToJson {
    fn json(&self) -> Json;
}

/// A JSON value that keeps the order of its fields.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Json {
    Null,
    Flag(bool),
    Int(i64),
    Uint(u64),
    Text(String),
    List(Vec<Json>),
    Object(Object),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Object(Vec<(&'static str, Json)>);

impl Object {
    /// A field that is always present.
    pub(crate) fn always(mut self, name: &'static str, value: impl Into<Json>) -> Self {
        self.0.push((name, value.into()));
        self
    }

    /// A field that is omitted if it is zero, false or empty.
    pub(crate) fn unless_zero(self, name: &'static str, value: impl Into<Json>) -> Self {
        let value = value.into();
        if value.is_zero() { self } else { self.always(name, value) }
    }

    /// Bytes in base64; omitted if empty.
    pub(crate) fn bytes(self, name: &'static str, bytes: &[u8]) -> Self {
        self.unless_zero(name, BASE64.encode(bytes))
    }

    /// A message; omitted if it was not sent.
    pub(crate) fn message<M: ToJson>(self, name: &'static str, message: Option<&M>) -> Self {
        match message {
            Some(message) => self.always(name, message.json()),
            None => self,
        }
    }

    /// Messages; omitted if there are none.
    pub(crate) fn messages<M: ToJson>(self, name: &'static str, messages: &[M]) -> Self {
        self.unless_zero(name, list(messages))
    }

    /// Inlines the fields of a header, as in etcdctl's output about leases.
    pub(crate) fn header_inline(mut self, header: Option<&ResponseHeader>) -> Self {
        if let Some(Json::Object(header)) = header.map(ToJson::json) {
            self.0.extend(header.0);
        }
        self
    }
}

impl Json {
    /// With the IDs of members and of the cluster as text in hexadecimal.
    pub(crate) fn with_hex_ids(self) -> Self {
        let field = |(name, value): (&'static str, Self)| match (name, value) {
            ("ID" | "member_id" | "leader_id" | "cluster_id", Self::Uint(id)) => (name, Self::Text(format!("{id:x}"))),
            (_, value) => (name, value.with_hex_ids()),
        };
        match self {
            Self::Object(Object(fields)) => Self::Object(Object(fields.into_iter().map(field).collect())),
            Self::List(items) => Self::List(items.into_iter().map(Self::with_hex_ids).collect()),
            plain => plain,
        }
    }

    fn is_zero(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Flag(flag) => !flag,
            Self::Int(number) => *number == 0,
            Self::Uint(number) => *number == 0,
            Self::Text(text) => text.is_empty(),
            Self::List(items) => items.is_empty(),
            Self::Object(_) => false,
        }
    }
}

macro_rules! json_from {
    ($($from:ty => $value:ident $convert:expr),* $(,)?) => {
        $(impl From<$from> for Json {
            fn from($value: $from) -> Self {
                $convert
            }
        })*
    };
}

json_from!(
    bool => flag Json::Flag(flag),
    i64 => number Json::Int(number),
    u64 => number Json::Uint(number),
    u32 => number Json::Uint(number.into()),
    i32 => number Json::Int(number.into()),
    String => text Json::Text(text),
    &str => text Json::Text(text.to_owned()),
    &String => text Json::Text(text.clone()),
    Vec<Json> => items Json::List(items),
    Object => object Json::Object(object),
);

impl From<&Vec<String>> for Json {
    fn from(texts: &Vec<String>) -> Self {
        Self::List(texts.iter().map(Self::from).collect())
    }
}

pub(crate) fn list<M: ToJson>(messages: &[M]) -> Json {
    Json::List(messages.iter().map(ToJson::json).collect())
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_unit(),
            Self::Flag(flag) => serializer.serialize_bool(*flag),
            Self::Int(number) => serializer.serialize_i64(*number),
            Self::Uint(number) => serializer.serialize_u64(*number),
            Self::Text(text) => serializer.serialize_str(text),
            Self::List(items) => serializer.collect_seq(items),
            Self::Object(Object(fields)) => {
                let mut map = serializer.serialize_map(Some(fields.len()))?;
                for (name, value) in fields {
                    map.serialize_entry(name, value)?;
                }
                map.end()
            }
        }
    }
}

/// One line of JSON.
pub(crate) fn text(json: &Json) -> Vec<u8> {
    let mut text = serde_json::to_vec(json).expect("a tree of strings and numbers can be written");
    text.push(b'\n');
    text
}

/// Implements [`ToJson`] for each `Type: name => object`.
macro_rules! to_json {
    ($($answer:ty: $this:ident => $object:expr),* $(,)?) => {
        $(impl $crate::output::ToJson for $answer {
            fn json(&self) -> $crate::output::Json {
                let $this = self;
                $object.into()
            }
        })*
    };
}

pub(crate) use to_json;

to_json!(
    ResponseHeader: header => Object::default()
        .unless_zero("cluster_id", header.cluster_id)
        .unless_zero("member_id", header.member_id)
        .unless_zero("revision", header.revision)
        .unless_zero("raft_term", header.raft_term)
        .unless_zero("leader_id", header.leader_id),
);
