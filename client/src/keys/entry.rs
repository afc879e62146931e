//! Keys as values of Rust, in place of the protocol's messages.

use std::borrow::Cow;

use bytes::Bytes;
use holdfast_proto::mvccpb::KeyValue;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Client, Compare, Error, Get, LeaseId, Revision};

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The whole key.
    pub key: Bytes,
    /// Empty after [`Get::keys_only`].
    pub value: Bytes,
    /// Of the last write.
    pub revision: Revision,
    /// Of the write that has created the key.
    pub created: Revision,
    /// The number of writes since then, that one included.
    pub version: i64,
    /// The key is deleted when this lease ends.
    pub lease: Option<LeaseId>,
}

impl From<KeyValue> for Entry {
    fn from(kv: KeyValue) -> Self {
        Self {
            key: kv.key,
            value: kv.value,
            revision: Revision(kv.mod_revision),
            created: Revision(kv.create_revision),
            version: kv.version,
            lease: (kv.lease != 0).then_some(LeaseId(kv.lease)),
        }
    }
}

impl Entry {
    /// The key as text. Bytes that are no UTF-8 become U+FFFD.
    #[must_use]
    pub fn key_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.key)
    }

    /// The value as text.
    ///
    /// # Errors
    /// [`Error::InvalidValue`] unless it is UTF-8.
    pub fn text(&self) -> Result<&str, Error> {
        str::from_utf8(&self.value).map_err(|error| self.invalid(&error))
    }

    /// The value, read as JSON.
    ///
    /// # Errors
    /// [`Error::InvalidValue`] unless it is the JSON of a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.value).map_err(|error| self.invalid(&error))
    }

    /// The condition that the key was neither written nor deleted since it was read.
    #[must_use]
    pub fn unchanged(&self) -> Compare {
        Compare::mod_revision(self.key.clone()).equal(self.revision.0)
    }

    fn invalid(&self, reason: &dyn std::error::Error) -> Error {
        Error::InvalidValue { key: self.key.escape_ascii().to_string(), reason: reason.to_string() }
    }
}

/// The JSON of `value`, for any write: `client.put("jobs/7", json(&job)?)`.
///
/// # Errors
/// [`Error::InvalidArgument`] if JSON cannot represent it, such as a map whose keys are structs.
pub fn json(value: &(impl Serialize + ?Sized)) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(value).map_err(|error| Error::InvalidArgument(format!("value is no JSON: {error}")))
}

impl Get<Client> {
    /// The key, or the first key of a range. `None` if there is none.
    pub async fn entry(self) -> Result<Option<Entry>, Error> {
        Ok(self.limit(1).await?.kvs.pop().map(Entry::from))
    }

    /// All keys that were read, in the order of the response.
    pub async fn entries(self) -> Result<Vec<Entry>, Error> {
        Ok(self.await?.kvs.into_iter().map(Entry::from).collect())
    }

    /// The value of [`entry`](Self::entry), read as JSON.
    ///
    /// # Errors
    /// Those of the read, and of [`Entry::json`].
    pub async fn json<T: DeserializeOwned>(self) -> Result<Option<T>, Error> {
        self.entry().await?.map(|entry| entry.json()).transpose()
    }
}
