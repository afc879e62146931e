//! Parses the path, the query and the headers of a request.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use holdfast_proto::text::parse_seconds_or_duration;
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method, header};
use percent_encoding::percent_decode_str;

use super::{PREFIX, invalid};
use crate::gateway::error::HttpError;

const PAGE_KEYS_DEFAULT: i64 = 100;
const PAGE_KEYS_MAX: i64 = 1000;
/// So that the next one exists.
const REVISIONS: RangeInclusive<i64> = 1..=i64::MAX - 1;
/// Ignoring one of these would store another value, or overwrite one.
const UNSUPPORTED_HEADERS: [&str; 3] = ["content-encoding", "content-range", "if-unmodified-since"];
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

#[derive(Debug, PartialEq, Eq)]
pub(super) struct KeyRequest {
    /// Or the prefix, which may be empty.
    pub key: Bytes,
    pub action: Action,
    pub if_match: Option<EntityTag>,
    pub if_none_match: Option<EntityTag>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Get,
    List(Page),
    /// `start` is 0 for the changes from now on.
    Watch {
        is_prefix: bool,
        start: i64,
    },
    /// `ttl_s` is 0 for a key that does not expire.
    Put {
        ttl_s: i64,
    },
    Add {
        amount: i64,
    },
    Delete {
        is_prefix: bool,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Page {
    pub limit: i64,
    /// The last key of the page before.
    pub after: Option<Bytes>,
    /// 0 is the newest.
    pub revision: i64,
    pub is_keys_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntityTag {
    Any,
    Revision(i64),
}

impl EntityTag {
    /// Of a key that exists.
    pub fn matches(self, revision: i64) -> bool {
        self == Self::Any || self == Self::Revision(revision)
    }
}

impl KeyRequest {
    pub fn parse(parts: &Parts) -> Result<Self, HttpError> {
        let key = decode(parts.uri.path().strip_prefix(PREFIX).unwrap_or_default());
        let mut query = Query::parse(parts.uri.query().unwrap_or_default())?;
        let action = parse_action(&parts.method, &mut query, &parts.headers)?;
        if let Some(name) = query.0.keys().next() {
            return Err(invalid(format!("parameter {name:?} is not known for this request")));
        }
        let (if_match, if_none_match) =
            (entity_tag(&parts.headers, &header::IF_MATCH)?, entity_tag(&parts.headers, &header::IF_NONE_MATCH)?);
        let has_one_key = !matches!(
            action,
            Action::List(_) | Action::Watch { is_prefix: true, .. } | Action::Delete { is_prefix: true }
        );
        if (if_match.is_some() || if_none_match.is_some()) && (!has_one_key || matches!(action, Action::Watch { .. })) {
            return Err(invalid("If-Match and If-None-Match need one key, and no watch"));
        }
        // An unset variable of a script must not delete all keys.
        if key.is_empty() && (has_one_key || parts.method == Method::DELETE) {
            return Err(invalid("key is empty; use /kv/<key>, or GET /kv/?prefix to list all keys"));
        }
        if let Some(name) = UNSUPPORTED_HEADERS.into_iter().find(|name| parts.headers.contains_key(*name)) {
            return Err(invalid(format!("header {name} is not supported")));
        }
        let has_body = parts.headers.get(header::CONTENT_LENGTH).is_some_and(|length| length != "0");
        if has_body && parts.method != Method::PUT {
            return Err(invalid("only PUT takes a body"));
        }
        Ok(Self { key, action, if_match, if_none_match })
    }
}

fn parse_action(method: &Method, query: &mut Query, headers: &HeaderMap) -> Result<Action, HttpError> {
    Ok(match *method {
        Method::PUT => Action::Put { ttl_s: query.take_text("ttl").map_or(Ok(0), |text| parse_ttl(&text))? },
        Method::POST => {
            let amount = query.take_number("add", i64::MIN..=i64::MAX)?;
            Action::Add {
                amount: amount.ok_or_else(|| invalid("POST needs ?add=<number>; to store a value, use PUT"))?,
            }
        }
        Method::DELETE => Action::Delete { is_prefix: query.take_flag("prefix")? },
        _ => match (query.take_flag("watch")?, query.take_flag("prefix")?) {
            (true, is_prefix) => {
                // A client that reconnects sends its first URL again, so the header is newer.
                let last = header_text(headers, &LAST_EVENT_ID)?.map(|text| number("Last-Event-ID", text, REVISIONS));
                let since = query.take_number("since", REVISIONS)?;
                Action::Watch { is_prefix, start: last.transpose()?.or(since).map_or(0, |revision| revision + 1) }
            }
            (false, true) => Action::List(Page {
                limit: query.take_number("limit", 1..=PAGE_KEYS_MAX)?.unwrap_or(PAGE_KEYS_DEFAULT),
                after: query.0.remove("after"),
                revision: query.take_number("revision", REVISIONS)?.unwrap_or(0),
                is_keys_only: query.take_flag("keys-only")?,
            }),
            (false, false) => Action::Get,
        },
    })
}

/// The parameters that were not used yet. Their values are bytes, because one of them is a key.
struct Query(BTreeMap<String, Bytes>);

impl Query {
    fn parse(text: &str) -> Result<Self, HttpError> {
        let mut parameters = BTreeMap::new();
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if parameters.insert(name.to_owned(), decode(value)).is_some() {
                return Err(invalid(format!("parameter {name:?} is given twice")));
            }
        }
        Ok(Self(parameters))
    }

    fn take_text(&mut self, name: &str) -> Option<String> {
        self.0.remove(name).map(|value| String::from_utf8_lossy(&value).into_owned())
    }

    fn take_flag(&mut self, name: &str) -> Result<bool, HttpError> {
        match self.take_text(name).as_deref() {
            Some("" | "true") => Ok(true),
            None | Some("false") => Ok(false),
            Some(other) => Err(invalid(format!("{name} takes no value: {other:?}; the key or prefix is in the path"))),
        }
    }

    fn take_number(&mut self, name: &str, valid: RangeInclusive<i64>) -> Result<Option<i64>, HttpError> {
        self.take_text(name).map(|text| number(name, &text, valid)).transpose()
    }
}

fn decode(text: &str) -> Bytes {
    percent_decode_str(text).collect()
}

fn number(name: &str, text: &str, valid: RangeInclusive<i64>) -> Result<i64, HttpError> {
    let wanted =
        || invalid(format!("invalid {name}: {text:?}; use a number from {} to {}", valid.start(), valid.end()));
    text.parse().ok().filter(|number| valid.contains(number)).ok_or_else(wanted)
}

/// Seconds, or a duration that is rounded up to them.
fn parse_ttl(text: &str) -> Result<i64, HttpError> {
    let ttl = parse_seconds_or_duration(text);
    match ttl.map_err(|why| invalid(format!("invalid ttl: {why}")))?.as_nanos().div_ceil(1_000_000_000) {
        0 => Err(invalid("ttl is zero; omit it for a key that does not expire")),
        seconds => Ok(i64::try_from(seconds).unwrap_or(i64::MAX)),
    }
}

/// A shell easily drops the quotes, and a proxy that compresses marks a tag as weak.
fn entity_tag(headers: &HeaderMap, name: &HeaderName) -> Result<Option<EntityTag>, HttpError> {
    let Some(text) = header_text(headers, name)? else { return Ok(None) };
    if text == "*" {
        return Ok(Some(EntityTag::Any));
    }
    let revision = text.trim_start_matches("W/").trim_matches('"').parse().ok().filter(|it| REVISIONS.contains(it));
    let wanted = || invalid(format!("invalid {name}: {text:?}; use * or the one ETag of an earlier response"));
    Ok(Some(EntityTag::Revision(revision.ok_or_else(wanted)?)))
}

pub(super) fn header_text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, HttpError> {
    let mut values = headers.get_all(name).iter();
    match (values.next().map(|value| value.to_str()), values.next()) {
        (None, _) => Ok(None),
        (Some(Ok(text)), None) => Ok(Some(text.trim())),
        (Some(_), _) => Err(invalid(format!("invalid {name}: send it once, in ASCII"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(method: &str, uri: &str, headers: &[(&str, &str)]) -> Result<KeyRequest, String> {
        let request = http::Request::builder().method(method).uri(uri);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        KeyRequest::parse(&request.body(()).unwrap().into_parts().0).map_err(|error| error.message)
    }

    #[test]
    fn key_is_the_decoded_rest_of_the_path() {
        assert_eq!(parse("GET", "/kv//a//b+c%20%ff%3F", &[]).unwrap().key, b"/a//b+c \xff?"[..]);
    }

    #[test]
    fn last_event_id_replaces_the_start_in_the_url() {
        let action = |headers| parse("GET", "/kv/a?watch&since=4", headers).unwrap().action;
        assert_eq!(action(&[]), Action::Watch { is_prefix: false, start: 5 });
        assert_eq!(action(&[("last-event-id", "9")]), Action::Watch { is_prefix: false, start: 10 });
    }

    #[test]
    fn what_is_not_understood_is_rejected_with_its_cause() {
        let cases: [(_, _, &[_], _); 13] = [
            ("PUT", "/kv/a?tll=5", &[], "\"tll\" is not known"),
            ("PUT", "/kv/a?ttl=0", &[], "ttl is zero"),
            ("PUT", "/kv/a?ttl=", &[], "invalid ttl"),
            ("PUT", "/kv/a?ttl=1&ttl=2", &[], "twice"),
            ("PUT", "/kv/a", &[("if-match", "")], "invalid if-match"),
            ("PUT", "/kv/a", &[("if-match", "\"1\", \"2\"")], "invalid if-match"),
            ("PUT", "/kv/a", &[("content-encoding", "gzip")], "not supported"),
            ("POST", "/kv/a", &[], "use PUT"),
            ("POST", "/kv/a?add=1", &[("content-length", "2")], "only PUT"),
            ("DELETE", "/kv/?prefix", &[], "key is empty"),
            ("DELETE", "/kv/a?prefix=b", &[], "takes no value"),
            ("DELETE", "/kv/a?prefix", &[("if-match", "1")], "need one key"),
            ("GET", "/kv/a?prefix&limit=1001", &[], "from 1 to 1000"),
        ];
        for (method, uri, headers, cause) in cases {
            let message = parse(method, uri, headers).unwrap_err();
            assert!(message.contains(cause), "{method} {uri}: {message}");
        }
    }
}
