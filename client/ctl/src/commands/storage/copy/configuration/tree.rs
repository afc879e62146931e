//! Turns a document of JSON or YAML into keys. The names on the path to a value are joined by `/`.
//!
//! A scalar keeps its spelling, so `1.10` and `no` stay what was written. A list is one value, in JSON.

use std::fmt;

use holdfast_proto::text::yaml::{self, Dialect, Node};
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use super::{Values, insert};

/// Each level reads the text of the deeper ones again.
const JSON_DEPTH_MAX: usize = 64;

pub(super) fn of_yaml(text: &str) -> Result<Values, String> {
    flatten(yaml::parse(text, Dialect::Strict)?)
}

pub(super) fn of_json(text: &str) -> Result<Values, String> {
    flatten(serde_json::from_str(text).and_then(|raw| json_node(raw, 0)).map_err(|error| error.to_string())?)
}

/// From raw values, because a `Value` rounds numbers and keeps only the last of two equal names.
fn json_node(raw: &RawValue, depth: usize) -> serde_json::Result<Node> {
    if depth > JSON_DEPTH_MAX {
        return Err(serde::de::Error::custom(format!("it has over {JSON_DEPTH_MAX} levels")));
    }
    let text = raw.get();
    Ok(match text.as_bytes()[0] {
        b'{' => {
            let members = serde_json::Deserializer::from_str(text).deserialize_map(Members)?.into_iter();
            Node::Map(members.map(|(name, raw)| Ok((name, json_node(raw, depth + 1)?))).collect::<Result<_, _>>()?)
        }
        b'[' => {
            let items: Vec<&RawValue> = serde_json::from_str(text)?;
            Node::List(items.into_iter().map(|raw| json_node(raw, depth + 1)).collect::<Result<_, _>>()?)
        }
        b'n' => Node::Empty,
        b'"' => serde_json::from_str(text)
            .map(|written: String| Node::Scalar { typed: written.as_str().into(), written })?,
        // Only the spelling of a number counts, so it need not fit a type.
        _ => Node::Scalar { written: text.to_owned(), typed: Value::Null },
    })
}

struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| object.next_entry().transpose()).collect()
    }
}

fn flatten(document: Node) -> Result<Values, String> {
    let mut values = Values::new();
    match document {
        Node::Map(entries) => add_entries("", entries, &mut values)?,
        Node::Empty => {}
        Node::List(_) | Node::Scalar { .. } => return Err("it is not a map of names and values".to_owned()),
    }
    Ok(values)
}

fn add_entries(parent: &str, entries: Vec<(String, Node)>, values: &mut Values) -> Result<(), String> {
    for (name, node) in entries {
        let name = format!("{parent}{name}");
        match node {
            Node::Map(entries) if !entries.is_empty() => add_entries(&format!("{name}/"), entries, values)?,
            Node::Scalar { written, .. } => insert(values, name, written)?,
            Node::Empty => insert(values, name, String::new())?,
            Node::List(_) | Node::Map(_) => insert(values, name, json_text(&node))?,
        }
    }
    Ok(())
}

/// A scalar that JSON cannot spell as it was written, such as `0x1f` or `no`, becomes a string.
fn json_text(node: &Node) -> String {
    let quoted = |text: &str| Value::from(text).to_string();
    match node {
        Node::Empty => "null".to_owned(),
        Node::Scalar { written, typed } if typed.is_string() => quoted(written),
        Node::Scalar { written, .. } if serde_json::from_str::<IgnoredAny>(written).is_ok() => written.clone(),
        Node::Scalar { written, .. } => quoted(written),
        Node::List(items) => format!("[{}]", items.iter().map(json_text).collect::<Vec<_>>().join(",")),
        Node::Map(entries) => {
            let members = entries.iter().map(|(name, node)| format!("{}:{}", quoted(name), json_text(node)));
            format!("{{{}}}", members.collect::<Vec<_>>().join(","))
        }
    }
}
