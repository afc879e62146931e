//! A YAML document as a tree whose scalars keep their spelling, so that `zone: 1.10` and `zone: no` stay names.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::{DuplicateKeyPolicy, NonFiniteFloatPolicy, UserMessageFormatter};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    Strict,
    /// As etcd reads its configuration: `010` is octal, and the last of two equal keys counts.
    Etcd,
}

pub enum Node {
    Empty,
    Scalar { written: String, typed: Value },
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

pub fn parse(text: &str, dialect: Dialect) -> Result<Node, String> {
    let is_etcd = dialect == Dialect::Etcd;
    let options = || {
        serde_saphyr::options! {
            // The lines around an error may contain credentials.
            with_snippet: false,
            non_finite_float_policy: NonFiniteFloatPolicy::AsString,
            legacy_octal_numbers: is_etcd,
            duplicate_keys: if is_etcd { DuplicateKeyPolicy::LastWins } else { DuplicateKeyPolicy::Error },
        }
    };
    let describe = |error: serde_saphyr::Error| error.render_with_formatter(&UserMessageFormatter);
    // The library gives a scalar either with its type or as written, so the text is read twice.
    let FirstPass(typed) = serde_saphyr::from_str_with_options(text, options()).map_err(describe)?;
    if typed.is_null() {
        return Ok(Node::Empty);
    }
    serde_saphyr::with_deserializer_from_str_with_options(text, options(), |yaml| SecondPass(&typed).deserialize(yaml))
        .map_err(describe)
}

/// The types of a document. An integer of over 64 bits, such as a long ID, is a string here; `Value` would reject it.
struct FirstPass(Value);

impl<'de> Deserialize<'de> for FirstPass {
    fn deserialize<D: Deserializer<'de>>(yaml: D) -> Result<Self, D::Error> {
        yaml.deserialize_any(Types).map(Self)
    }
}

struct Types;

macro_rules! visit_scalars {
    ($convert:path: $($method:ident($scalar:ty)),+) => {$(
        fn $method<E>(self, scalar: $scalar) -> Result<Value, E> {
            Ok($convert(scalar))
        }
    )+};
}

fn as_text(integer: impl ToString) -> Value {
    Value::String(integer.to_string())
}

impl<'de> Visitor<'de> for Types {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a YAML value")
    }

    visit_scalars!(Value::from: visit_bool(bool), visit_str(&str), visit_f64(f64), visit_i64(i64), visit_u64(u64));
    visit_scalars!(as_text: visit_i128(i128), visit_u128(u128));

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut yaml: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| yaml.next_element().transpose()).map(|item| item.map(|FirstPass(typed)| typed)).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut yaml: A) -> Result<Value, A::Error> {
        let entries = std::iter::from_fn(|| yaml.next_entry::<String, FirstPass>().transpose());
        entries.map(|entry| entry.map(|(key, FirstPass(typed))| (key, typed))).collect()
    }
}

/// Reads a node for which the first pass gave this value.
struct SecondPass<'v>(&'v Value);

impl<'de> DeserializeSeed<'de> for SecondPass<'_> {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, yaml: D) -> Result<Node, D::Error> {
        // A key may be empty here, and have its value where it is repeated.
        yaml.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for SecondPass<'_> {
    type Value = Node;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a list, or keys and values")
    }

    fn visit_none<E>(self) -> Result<Node, E> {
        Ok(Node::Empty)
    }

    fn visit_some<D: Deserializer<'de>>(self, yaml: D) -> Result<Node, D::Error> {
        match self.0 {
            Value::Null => IgnoredAny::deserialize(yaml).map(|_| Node::Empty),
            Value::Array(_) => yaml.deserialize_seq(self),
            Value::Object(_) => yaml.deserialize_map(self),
            typed => Ok(Node::Scalar { written: String::deserialize(yaml)?, typed: typed.clone() }),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut yaml: A) -> Result<Node, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = yaml.next_element_seed(SecondPass(&self.0[items.len()]))? {
            items.push(item);
        }
        Ok(Node::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut yaml: A) -> Result<Node, A::Error> {
        let mut entries: Vec<(String, Node)> = Vec::new();
        while let Some(key) = yaml.next_key::<String>()? {
            let node = yaml.next_value_seed(SecondPass(&self.0[&key]))?;
            entries.push((key, node));
        }
        let mut seen = BTreeSet::new();
        entries.reverse();
        entries.retain(|(key, _)| seen.insert(key.clone()));
        entries.reverse();
        Ok(Node::Map(entries))
    }
}
