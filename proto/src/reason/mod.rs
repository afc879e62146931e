//! Why a call has failed, as a value. No other module compares the text of an error.
//!
//! A member sends the name of a [`Reason`] in the metadata [`REASON`]. etcd and earlier versions of Holdfast send only
//! a text, which is looked up in the same table that produces it. An error on which no program acts needs no reason.

mod cause;
mod table;

#[doc(hidden)]
pub use cause::{Cause, Origin, was_never_sent};
pub use table::Reason;
#[doc(hidden)]
pub use table::statuses;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::metadata::REASON;

impl Reason {
    /// From the metadata. From the text if the sender has named no reason, or one that only a later version has.
    pub fn of(status: &Status) -> Option<Self> {
        let name = status.metadata().get(REASON).and_then(|name| name.to_str().ok());
        name.and_then(Self::from_name).or_else(|| Self::from_text(status.message()))
    }

    /// The reason with whose text `text` begins. If that holds for two, the one with the longer text.
    pub fn from_text(text: &str) -> Option<Self> {
        let matching = Self::ALL.iter().copied().filter(|reason| text.starts_with(reason.beginning()));
        matching.max_by_key(|reason| reason.beginning().len())
    }

    /// The reason for the cancellation of a watch, whose `text` may have `rpc error: code = ... desc = ` in front.
    #[doc(hidden)]
    pub fn quoted_in(text: &str) -> Option<Self> {
        Self::from_text(text).or_else(|| Self::from_text(text.split_once(" desc = ")?.1))
    }

    /// The status with this reason's code, text and name.
    pub fn to_status(self) -> Status {
        self.attach_to(Status::new(self.code(), self.text()))
    }

    /// For a status with another code, or with details after this reason's text.
    #[doc(hidden)]
    pub fn attach_to(self, mut status: Status) -> Status {
        status.metadata_mut().insert(REASON, MetadataValue::from_static(self.name()));
        status
    }

    /// Whether `text` is this reason's text without any detail. etcd's clients compare like this.
    #[doc(hidden)]
    pub fn is_whole_text(self, text: &str) -> bool {
        text == self.text()
    }

    /// The rest of `text` from where it quotes this reason's text. The cancellation of a watch has no metadata, and
    /// quotes its error after `rpc error: code = ... desc = `.
    #[doc(hidden)]
    pub fn quote_in(self, text: &str) -> Option<&str> {
        text.find(self.beginning()).map(|start| &text[start..])
    }

    /// The beginning of the text, without the names of the server and of etcd's packages.
    #[doc(hidden)]
    pub fn words(self) -> &'static str {
        self.beginning()
            .trim_start_matches("holdfast: ")
            .trim_start_matches("etcdserver: ")
            .trim_start_matches("mvcc: ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_and_text_give_the_same_reason() {
        for &reason in Reason::ALL {
            let response = reason.to_status().into_http::<()>();
            assert_eq!(response.headers()["holdfast-reason"], reason.name());
            let received = Status::from_header_map(response.headers()).unwrap();
            assert_eq!((received.code(), received.message()), (reason.code(), reason.text()));
            assert_eq!(Reason::of(&received), Some(reason));
            assert_eq!(Reason::of(&Status::unknown(reason.text())), Some(reason));
            assert_eq!(Reason::from_text(&format!("{}: a detail", reason.text())), Some(reason));
        }
    }

    #[test]
    fn texts_of_servers_name_their_origin() {
        for reason in Reason::ALL.iter().filter(|reason| Origin::of(reason.text()) == Origin::Other) {
            let beginnings = ["RangeStream ", "there is no ", "Service was not ready"];
            assert!(beginnings.iter().any(|beginning| reason.text().starts_with(beginning)), "{reason:?}");
        }
    }

    #[test]
    fn known_name_counts_before_the_text() {
        assert_eq!(Reason::of(&Reason::NoSpace.attach_to(Status::unknown("any text"))), Some(Reason::NoSpace));
        let mut status = Status::unavailable("etcdserver: no leader");
        status.metadata_mut().insert(REASON, MetadataValue::from_static("of_a_later_version"));
        assert_eq!(Reason::of(&status), Some(Reason::NoLeader));
    }

    #[test]
    fn only_the_beginning_of_a_text_gives_its_reason() {
        let of_etcd = "etcdserver: request timed out, possibly due to previous leader failure";
        assert_eq!(Reason::from_text(of_etcd), Some(Reason::TimedOut));
        let canceled = "rpc error: code = Unavailable desc = etcdserver: no leader: starting";
        assert_eq!(Reason::from_text(canceled), None);
        assert_eq!(Reason::NoLeader.quote_in(canceled), Some("etcdserver: no leader: starting"));
    }
}
