//! Who has made a write, and when.

use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::Author;
use holdfast_client::proto::v1::author::Cause;

use crate::output::{ByteStyle, Object, to_json};

/// In a cell, for what was not recorded.
const UNKNOWN: &str = "-";

/// The cells TIME, USER and ADDRESS.
pub(crate) fn cells(author: Option<&Author>) -> [String; 3] {
    let Some(author) = author else { return [UNKNOWN; 3].map(str::to_owned) };
    let cell = |text: &str| if text.is_empty() { UNKNOWN.to_owned() } else { escaped(text) };
    [utc_text(author.unix_ms), cell(&author.user), cell(&author.address)]
}

/// `ann from 10.0.0.7:51234`, or the part that is known, or `lease expired`.
pub(crate) fn who(author: Option<&Author>) -> String {
    let Some(author) = author else { return "author not recorded".to_owned() };
    let client = match (escaped(&author.user), escaped(&author.address)) {
        (user, address) if user.is_empty() && address.is_empty() => "unknown client".to_owned(),
        (user, address) if user.is_empty() || address.is_empty() => user + &address,
        (user, address) => format!("{user} from {address}"),
    };
    match author.cause() {
        Cause::Request | Cause::PutWithTtl => client,
        Cause::LeaseExpired => "lease expired".to_owned(),
        Cause::LeaseRevoked => format!("lease revoked by {client}"),
    }
}

/// The time, and [`who`].
pub(crate) fn when_and_who(author: Option<&Author>) -> String {
    author.map_or_else(|| who(None), |known| format!("{}  {}", utc_text(known.unix_ms), who(author)))
}

fn escaped(text: &str) -> String {
    ByteStyle::Raw.escaped(text.as_bytes())
}

to_json!(
    Author: author => Object::default()
        .always("time", utc_text(author.unix_ms))
        .always("unix_ms", author.unix_ms)
        .always("user", &author.user)
        .always("address", &author.address)
        .always("cause", author.cause().as_str_name().to_lowercase()),
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn author_is_named_by_what_is_known() {
        for (user, address, cause, expected) in [
            ("ann", "10.0.0.7:5", Cause::Request, "ann from 10.0.0.7:5"),
            ("", "10.0.0.7:5", Cause::Request, "10.0.0.7:5"),
            ("a\x1b[2J", "", Cause::Request, "a\\u{1b}[2J"),
            ("", "", Cause::LeaseExpired, "lease expired"),
            ("ann", "10.0.0.7:5", Cause::LeaseRevoked, "lease revoked by ann from 10.0.0.7:5"),
        ] {
            let author = Author { unix_ms: 0, user: user.into(), address: address.into(), cause: cause.into() };
            assert_eq!(who(Some(&author)), expected);
        }
    }
}
