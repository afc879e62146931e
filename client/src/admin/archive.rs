//! The archive: its status, and long operations on it. Holdfast only.

use std::time::Duration;

use holdfast_proto::v1::backup_client::BackupClient;
use holdfast_proto::v1::backup_update::Update;
use holdfast_proto::v1::restore_target::Point;
use holdfast_proto::v1::verify_archive_request::Level;
use holdfast_proto::v1::{
    ArchiveListing, ArchivedBase, ArchivedHistory, BackupProgress, BackupStatusRequest, BackupStatusResponse,
    BackupUpdate, CreateBaseRequest, DoctorReport, DoctorRequest, DrillReport, DrillRequest, FindRevisionRequest,
    FindRevisionResponse, KeyringListing, KeyringRequest, ListArchiveRequest, PruneArchiveRequest, PruneReport,
    ReadArchivedHistoryRequest, RestoreTarget, VerifyArchiveRequest, VerifyReport,
};
use tonic::{Code, Response, Status, Streaming};

use crate::admin::long_operation::{interrupted, next_message};
use crate::call::Route;
use crate::connection::connect::Channel;
use crate::connection::endpoints::Target;
use crate::{Client, Error};

/// A member sends its progress several times a second. The whole operation has no time limit.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(60);

/// The messages of one operation.
pub(crate) struct Updates(Streaming<BackupUpdate>);

impl Updates {
    /// The next message that is not progress.
    pub(crate) async fn next(&mut self, on_progress: &mut impl FnMut(&BackupProgress)) -> Result<Update, Error> {
        loop {
            match next_message(&mut self.0, UPDATE_TIMEOUT).await?.update {
                Some(Update::Progress(progress)) => on_progress(&progress),
                Some(update) => return Ok(update),
                None => return Err(interrupted("no result")),
            }
        }
    }
}

/// Defines a method that starts an operation, reports its progress, and returns its result.
macro_rules! operation {
    (
        $(#[$doc:meta])*
        $name:ident($($argument:ident: $type:ty),*) = $rpc:ident($request:expr) -> $variant:ident($result:ty)
    ) => {
        $(#[$doc])*
        ///
        /// Calls `on_progress` meanwhile. Dropping the future cancels the operation.
        ///
        /// # Errors
        /// Rejected without an archive, or if the object store fails.
        pub async fn $name(
            &self,
            $($argument: $type,)*
            mut on_progress: impl FnMut(&BackupProgress),
        ) -> Result<$result, Error> {
            let mut updates = self.start_archive_operation(|mut stub| async move { stub.$rpc($request).await }).await?;
            match updates.next(&mut on_progress).await? {
                Update::$variant(result) => Ok(result),
                _ => Err(interrupted("unexpected result")),
            }
        }
    };
}

impl Client {
    /// The state of the archive, as one member knows it. Needs neither a quorum nor the object store.
    pub async fn backup_status(&self) -> Result<BackupStatusResponse, Error> {
        let send = |channel, request| async move { BackupClient::new(channel).status(request).await };
        self.unary(Route::read(), BackupStatusRequest {}, send).await
    }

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

    operation! {
        /// The bases of the archive, and what can be restored from them.
        list_archive() = list(ListArchiveRequest {}) -> Listing(ArchiveListing)
    }

    operation! {
        /// Verifies the archive. Damage is a part of the report, not an error.
        verify_archive(level: Level) = verify(VerifyArchiveRequest { level: level.into() }) -> Verified(VerifyReport)
    }

    operation! {
        /// Uploads the state of the member that gets the request.
        create_base() = create_base(CreateBaseRequest {}) -> Base(ArchivedBase)
    }

    operation! {
        /// Deletes what the retention settings no longer need, or only counts it.
        prune_archive(dry_run: bool) = prune(PruneArchiveRequest { dry_run }) -> Pruned(PruneReport)
    }

    operation! {
        /// Tests the object store from the member that gets the request.
        check_object_store() = doctor(DoctorRequest {}) -> Doctor(DoctorReport)
    }

    operation! {
        /// Restores the newest and a random revision on a member, and compares them with the cluster.
        restore_drill() = drill(DrillRequest::default()) -> Drill(DrillReport)
    }

    operation! {
        /// Restores the newest state that an S3 bucket with versions had at a time, and compares it with the cluster.
        /// A member of an earlier version runs an ordinary drill, whose report has no `as_of_unix_ms`.
        restore_drill_as_of(as_of_unix_ms: u64) = drill(DrillRequest { as_of_unix_ms }) -> Drill(DrillReport)
    }

    operation! {
        /// Versions of a key before a revision, back to the last base before it. A member restores that base, which may
        /// take minutes. Needs the role root.
        archived_history(request: &ReadArchivedHistoryRequest)
            = read_history(request.clone()) -> History(ArchivedHistory)
    }

    operation! {
        /// Lists or changes the keys of an encrypted archive, and returns them as they are afterwards.
        archive_keyring(request: &KeyringRequest) = keyring(request.clone()) -> Keyring(KeyringListing)
    }

    pub(crate) async fn start_archive_operation<F>(
        &self,
        send: impl Fn(BackupClient<Channel>) -> F,
    ) -> Result<Updates, Error>
    where
        F: Future<Output = Result<Response<Streaming<BackupUpdate>>, Status>>,
    {
        let bytes_max = self.core.options.response_bytes_max;
        let send = |channel| send(BackupClient::new(channel).max_decoding_message_size(bytes_max));
        self.open_stream(&Target::Any, send).await.map(Updates)
    }
}

/// Adds to an error of the archive why that was needed.
pub(crate) fn explain(reason: &str, error: Error) -> Error {
    let Error::Rejected { code, message } = error else { return error };
    let [reason, message] = [reason, &message].map(|text| text.trim_start_matches("holdfast: "));
    let message = if code == Code::PermissionDenied { "that needs the role root" } else { message };
    Error::Rejected { code, message: format!("{reason}, and the archive cannot be used: {message}") }
}
