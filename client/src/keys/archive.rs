//! What a read of the past needs of the archive: the revision of a time, and the messages of a long operation.

use std::time::Duration;

use holdfast_proto::v1::backup_client::BackupClient;
use holdfast_proto::v1::backup_update::Update;
use holdfast_proto::v1::restore_target::Point;
use holdfast_proto::v1::{BackupProgress, BackupUpdate, FindRevisionRequest, FindRevisionResponse, RestoreTarget};
use tonic::{Code, Response, Status, Streaming};

use crate::call::Route;
use crate::call::long_operation::{interrupted, next_message};
use crate::connection::connect::Channel;
use crate::connection::endpoints::Target;
use crate::{Client, Error};

/// A member sends its progress several times a second. The whole operation has no time limit.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(60);

/// The messages of one operation.
pub struct Updates(Streaming<BackupUpdate>);

impl Updates {
    /// The next message that is not progress.
    pub async fn next(&mut self, on_progress: &mut impl FnMut(&BackupProgress)) -> Result<Update, Error> {
        loop {
            match next_message(&mut self.0, UPDATE_TIMEOUT).await?.update {
                Some(Update::Progress(progress)) => on_progress(&progress),
                Some(update) => return Ok(update),
                None => return Err(interrupted("no result")),
            }
        }
    }
}

impl Client {
    /// The revision when a second began, by the leader's clock. Needs no archive.
    ///
    /// # Errors
    /// Rejected with [`tonic::Code::OutOfRange`] if the cluster's history does not reach back that far.
    pub async fn revision_at(&self, unix_s: u64) -> Result<i64, Error> {
        self.revision_of(RestoreTarget::time(unix_s)).await
    }

    /// The revision of a target, or 0 for the latest. Sends a request only for a time, which may have milliseconds.
    ///
    /// # Errors
    /// As [`Client::revision_at`].
    pub async fn revision_of(&self, target: RestoreTarget) -> Result<i64, Error> {
        match target.point {
            None => Ok(0),
            Some(Point::Revision(revision)) => Ok(revision),
            Some(Point::UnixS(unix_s)) => {
                let request = FindRevisionRequest { unix_s, fraction_ms: target.fraction_ms, or_start: false };
                Ok(self.find_revision(request).await?.revision)
            }
        }
    }

    /// Like [`Client::revision_of`], with all fields of the request and the response.
    ///
    /// # Errors
    /// As [`Client::revision_at`].
    pub async fn find_revision(&self, request: FindRevisionRequest) -> Result<FindRevisionResponse, Error> {
        let send = |channel, request| async move { BackupClient::new(channel).find_revision(request).await };
        self.unary(Route::read(), request, send).await
    }

    #[doc(hidden)]
    pub async fn start_archive_operation<F>(&self, send: impl Fn(BackupClient<Channel>) -> F) -> Result<Updates, Error>
    where
        F: Future<Output = Result<Response<Streaming<BackupUpdate>>, Status>>,
    {
        let bytes_max = self.core.options.response_bytes_max;
        let send = |channel| send(BackupClient::new(channel).max_decoding_message_size(bytes_max));
        self.open_stream(&Target::Any, send).await.map(Updates)
    }
}

/// Adds to an error of the archive why that was needed.
pub fn explain(reason: &str, error: Error) -> Error {
    let Error::Rejected { code, message } = error else { return error };
    let [reason, message] = [reason, &message].map(|text| text.trim_start_matches("holdfast: "));
    let message = if code == Code::PermissionDenied { "that needs the role root" } else { message };
    Error::Rejected { code, message: format!("{reason}, and the archive cannot be used: {message}") }
}
