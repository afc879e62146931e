//! The format of an export: a JSON object on each line.
//!
//! ```text
//! {"export":{"prefix":"app/","revision":1200,"cluster_id":"cdf818194e3a8c32"}}
//! {"key":"app/mode","value":"blue"}
//! {"key":"app/session","value_base64":"AAEC","lease":"694d7f2a8c1b0e05"}
//! {"end":{"prefix":"app/","revision":1200,"cluster_id":"cdf818194e3a8c32"}}
//! ```
//!
//! The two markers are optional, but a start needs an end, so truncation shows. They have the same content and no count
//! of keys, so that a filter such as `grep` keeps or drops both, and may drop any key.

use std::io::{BufRead, Read as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use holdfast_client::proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// Far above any value that a cluster accepts. Limits the memory for an input without line breaks.
const LINE_BYTES_MAX: u64 = 256 * 1024 * 1024;
const EXAMPLE: &str =
    r#"write one object like {"key":"a","value":"b"} on each line, or add --prefix for a configuration"#;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Line {
    Start(Origin),
    Key(KeyValue),
    End(Origin),
}

/// What an export was read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) prefix: Vec<u8>,
    pub(super) revision: i64,
    /// In hexadecimal: tools for JSON round large numbers.
    pub(super) cluster_id: String,
}

/// Unknown fields are errors. Otherwise a `ttl` would be ignored, and etcdctl's base64 be imported as text.
#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct LineFields {
    #[serde(skip_serializing_if = "Option::is_none")]
    export: Option<OriginFields>,
    #[serde(skip_serializing_if = "Option::is_none")]
    end: Option<OriginFields>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
}

#[derive(Deserialize, Serialize)]
struct OriginFields {
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix_base64: Option<String>,
    revision: i64,
    cluster_id: String,
}

impl Line {
    /// With its line break.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let fields = match self {
            Self::Start(origin) => LineFields { export: Some(origin.to_fields()), ..LineFields::default() },
            Self::End(origin) => LineFields { end: Some(origin.to_fields()), ..LineFields::default() },
            Self::Key(kv) => {
                let ((key, key_base64), (value, value_base64)) = (encode(&kv.key), encode(&kv.value));
                let lease = (kv.lease != 0).then(|| format!("{:016x}", kv.lease));
                LineFields { key, key_base64, value, value_base64, lease, ..LineFields::default() }
            }
        };
        let mut bytes = serde_json::to_vec(&fields).expect("strings and numbers can be written");
        bytes.push(b'\n');
        bytes
    }

    /// `None` for a blank line.
    fn parse(bytes: &[u8]) -> Result<Option<Self>, String> {
        let text = str::from_utf8(bytes).map_err(|_| "not UTF-8; save the file as UTF-8")?;
        let text = text.trim_start_matches('\u{feff}').trim_end();
        match text.trim_start().chars().next() {
            None => return Ok(None),
            Some('{') => {}
            Some(_) => return Err(format!("not a JSON object; {EXAMPLE}")),
        }
        let fields: LineFields = serde_json::from_str(text).map_err(|error| describe(&error))?;
        let has_pair =
            [&fields.key, &fields.key_base64, &fields.value, &fields.value_base64].iter().any(|it| it.is_some());
        if [has_pair, fields.export.is_some(), fields.end.is_some()].into_iter().filter(|has| *has).count() > 1 {
            return Err("several of `export`, `end` and a key; give each its own line".to_owned());
        }
        if let Some(origin) = fields.export {
            return Ok(Some(Self::Start(Origin::from_fields(origin)?)));
        }
        if let Some(origin) = fields.end {
            return Ok(Some(Self::End(Origin::from_fields(origin)?)));
        }
        let key = decode("key", fields.key, fields.key_base64)?;
        let value = decode("value", fields.value, fields.value_base64)?;
        let lease = fields.lease.map_or(Ok(0), |id| u64::from_str_radix(&id, 16));
        let lease = lease.map_err(|_| "invalid lease; write its ID in hexadecimal")?.cast_signed();
        Ok(Some(Self::Key(KeyValue { key: key.into(), value: value.into(), lease, ..KeyValue::default() })))
    }
}

impl Origin {
    fn to_fields(&self) -> OriginFields {
        let (prefix, prefix_base64) = encode(&self.prefix);
        OriginFields { prefix, prefix_base64, revision: self.revision, cluster_id: self.cluster_id.clone() }
    }

    fn from_fields(OriginFields { prefix, prefix_base64, revision, cluster_id }: OriginFields) -> Result<Self, String> {
        Ok(Self { prefix: decode("prefix", prefix, prefix_base64)?, revision, cluster_id })
    }
}

/// As text, or else as base64. Control characters are no text here, because JSON leaves some of them unescaped.
fn encode(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains(|c: char| c.is_control() && !"\t\r\n".contains(c)) => (Some(text.to_owned()), None),
        _ => (None, Some(BASE64.encode(bytes))),
    }
}

fn decode(name: &str, text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(base64)) => BASE64.decode(base64).map_err(|error| format!("invalid {name}_base64: {error}")),
        (None, None) => Err(format!("no {name}; add `{name}` or `{name}_base64`")),
        (Some(_), Some(_)) => Err(format!("both `{name}` and `{name}_base64`; remove one")),
    }
}

/// Without the parser's line number, which is always 1. The text may quote the input.
fn describe(error: &serde_json::Error) -> String {
    let text = error.to_string().replace(" at line 1 column ", " at column ").replace(char::is_control, "?");
    if error.is_eof() {
        format!("incomplete JSON; the input is truncated, or else {EXAMPLE}")
    } else {
        format!("{text}; {EXAMPLE}")
    }
}

/// Reads lines, and counts them for error messages.
pub(super) struct LineReader<R> {
    input: R,
    /// Of the input, for error messages.
    name: String,
    /// Of the last line read.
    number: u64,
}

impl<R: BufRead> LineReader<R> {
    pub(super) fn new(input: R, name: String) -> Self {
        Self { input, name, number: 0 }
    }

    /// The next line that is not blank; `None` at the end.
    pub(super) fn next_line(&mut self) -> Result<Option<Line>, Failure> {
        loop {
            let mut bytes = Vec::new();
            let read = self.input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes);
            let length = read.map_err(|error| Failure::file(&format!("cannot read {}", self.name), &error))?;
            if length == 0 {
                return Ok(None);
            }
            self.number += 1;
            if length as u64 == LINE_BYTES_MAX {
                return Err(self.failure(&format!("line too long; {EXAMPLE}")));
            }
            if let Some(line) = Line::parse(&bytes).map_err(|problem| self.failure(&problem))? {
                return Ok(Some(line));
            }
        }
    }

    /// A problem at the last line read.
    pub(super) fn failure(&self, problem: &str) -> Failure {
        Failure::input(format!("{}, line {}: {problem}", self.name, self.number.max(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(key: &'static [u8], value: &'static [u8], lease: i64) -> Line {
        Line::Key(KeyValue { key: key.into(), value: value.into(), lease, ..KeyValue::default() })
    }

    #[test]
    fn text_stays_readable_and_the_rest_is_base64() {
        let origin = Origin { prefix: vec![0xff], revision: 7, cluster_id: "1f".to_owned() };
        for (line, text) in [
            (pair("grün".as_bytes(), b"a\n\"b\"", 0), r#"{"key":"grün","value":"a\n\"b\""}"#),
            (pair(b"\xff", b"", 0x1f), r#"{"key_base64":"/w==","value":"","lease":"000000000000001f"}"#),
            (pair(b"k", "\u{9b}".as_bytes(), -1), r#"{"key":"k","value_base64":"wps=","lease":"ffffffffffffffff"}"#),
            (Line::Start(origin), r#"{"export":{"prefix_base64":"/w==","revision":7,"cluster_id":"1f"}}"#),
        ] {
            assert_eq!(String::from_utf8(line.to_bytes()).unwrap(), format!("{text}\n"));
            assert_eq!(Line::parse(text.as_bytes()), Ok(Some(line)));
        }
    }

    #[test]
    fn byte_order_mark_crlf_and_blank_lines_are_accepted() {
        let text = "\u{feff}{\"key\":\"a\",\"value\":\"1\"}\r\n \r\n { \"value\": \"2\", \"key\": \"b\" }";
        let mut reader = LineReader::new(text.as_bytes(), String::new());
        for expected in [Some(pair(b"a", b"1", 0)), Some(pair(b"b", b"2", 0)), None] {
            assert_eq!(reader.next_line().unwrap(), expected);
        }
    }

    #[test]
    fn malformed_line_is_named_with_its_cause() {
        let cases: [(&[u8], &str); 10] = [
            (br#"{"key":"a","val"#, "incomplete JSON"),
            (br#"{"key":"a"}"#, "no value"),
            (br#"{"key":"a","value":1}"#, "expected a string at column 20"),
            (br#"{"key":"a","value":"b","ttl":"5"}"#, "unknown field `ttl`"),
            (br#"{"key":"a","value":"b","value_base64":""}"#, "remove one"),
            (br#"{"key_base64":"!","value":"b"}"#, "invalid key_base64"),
            (br#"{"key":"a","value":"b","lease":"x"}"#, "invalid lease"),
            (br#"{"key":"a","end":{"revision":1,"cluster_id":""}}"#, "its own line"),
            (b"a=b", "not a JSON object"),
            (b"\xff\xfe{\0", "not UTF-8"),
        ];
        for (line, cause) in cases {
            let input = [b"\n", line].concat();
            let failure = LineReader::new(&input[..], "f".to_owned()).next_line().unwrap_err();
            assert!(failure.message().starts_with("f, line 2: ") && failure.message().contains(cause), "{failure:?}");
        }
    }
}
