//! Changes a value by compare-and-swap.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::retry::Backoff;
use crate::{Client, Compare, Entry, Error, Put, Revision, json, rt};

/// Longest backoff after a conflict.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

impl Client {
    /// Reads `key`, and writes the value that `change` makes of it, unless another client has written the key
    /// meanwhile. In that case it begins again after a backoff, so `change` may be called several times. The key keeps
    /// its lease. Returns the revision of the write.
    ///
    /// For a counter, [`add`](Self::add) needs no second attempt.
    ///
    /// # Errors
    /// An error of `change`, after which nothing is written. [`Error::Contended`] if the conflicts last for the timeout
    /// of a request. [`Error::InvalidArgument`] with an [idempotency key](Self::with_idempotency_key).
    pub async fn update<V: Into<Vec<u8>>, E: From<Error>>(
        &self,
        key: impl Into<Vec<u8>>,
        mut change: impl FnMut(Option<&Entry>) -> Result<V, E>,
    ) -> Result<Revision, E> {
        if self.settings.key.is_some() {
            return Err(Error::InvalidArgument("an update takes no idempotency key: its attempts differ".into()).into());
        }
        let key: Vec<u8> = key.into();
        let (deadline, mut backoff) = (self.request_deadline(), Backoff::new(BACKOFF_MAX));
        loop {
            let present = self.get(key.clone()).entry().await?;
            let put = Put::new(key.clone(), change(present.as_ref())?);
            let txn = match &present {
                Some(entry) => self.txn().when(entry.unchanged()).then(put.ignore_lease()),
                None => self.txn().when(Compare::missing(key.clone())).then(put),
            };
            let response = txn.await?;
            if response.succeeded {
                return Ok(Revision(response.header.unwrap_or_default().revision));
            }
            let delay = backoff.step();
            if delay >= rt::time_until(deadline) {
                return Err(Error::Contended { key: key.escape_ascii().to_string() }.into());
            }
            rt::sleep(delay).await;
        }
    }

    /// Like [`update`](Self::update), for a value in JSON. Returns the value that was written.
    ///
    /// # Errors
    /// As for [`update`](Self::update), and [`Error::InvalidValue`] if the present value is not the JSON of a `T`.
    pub async fn update_json<T: Serialize + DeserializeOwned>(
        &self,
        key: impl Into<Vec<u8>>,
        mut change: impl FnMut(Option<T>) -> T,
    ) -> Result<T, Error> {
        let mut written = None;
        self.update(key, |present| json(written.insert(change(present.map(Entry::json).transpose()?)))).await?;
        Ok(written.expect("a write follows a change"))
    }
}
