//! The archive: its status, and long operations on it. Holdfast only.

use holdfast_client::internal::{Route, interrupted};
use holdfast_client::{Client, Error};
use holdfast_proto::v1::backup_client::BackupClient;
use holdfast_proto::v1::backup_update::Update;
use holdfast_proto::v1::verify_archive_request::Level;
use holdfast_proto::v1::{
    ArchiveListing, ArchivedBase, ArchivedHistory, BackupProgress, BackupStatusRequest, BackupStatusResponse,
    CreateBaseRequest, DoctorReport, DoctorRequest, DrillReport, DrillRequest, KeyringListing, KeyringRequest,
    ListArchiveRequest, PruneArchiveRequest, PruneReport, ReadArchivedHistoryRequest, VerifyArchiveRequest,
    VerifyReport,
};

/// The state of backups.
#[easy_ext::ext(Backups)]
impl Client {
    /// The state of the archive, as one member knows it. Needs neither a quorum nor the object store.
    pub async fn backup_status(&self) -> Result<BackupStatusResponse, Error> {
        let send = |channel, request| async move { BackupClient::new(channel).status(request).await };
        self.unary(Route::read(), BackupStatusRequest {}, send).await
    }
}

/// Each of these methods starts an operation, reports its progress, and returns its result.
macro_rules! operations {
    ($(
        $(#[$doc:meta])*
        $name:ident($($argument:ident: $type:ty),*) = $rpc:ident($request:expr) -> $variant:ident($result:ty);
    )*) => {
        /// Long operations on the archive.
        #[easy_ext::ext(Archive)]
        impl Client {
            $($(#[$doc])*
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
                let updates = self.start_archive_operation(|mut stub| async move { stub.$rpc($request).await });
                match updates.await?.next(&mut on_progress).await? {
                    Update::$variant(result) => Ok(result),
                    _ => Err(interrupted("unexpected result")),
                }
            })*
        }
    };
}

operations! {
    /// The bases of the archive, and what can be restored from them.
    list_archive() = list(ListArchiveRequest {}) -> Listing(ArchiveListing);
    /// Verifies the archive. Damage is a part of the report, not an error.
    verify_archive(level: Level) = verify(VerifyArchiveRequest { level: level.into() }) -> Verified(VerifyReport);
    /// Uploads the state of the member that gets the request.
    create_base() = create_base(CreateBaseRequest {}) -> Base(ArchivedBase);
    /// Deletes what the retention settings no longer need, or only counts it.
    prune_archive(dry_run: bool) = prune(PruneArchiveRequest { dry_run }) -> Pruned(PruneReport);
    /// Tests the object store from the member that gets the request.
    check_object_store() = doctor(DoctorRequest {}) -> Doctor(DoctorReport);
    /// Restores the newest and a random revision on a member, and compares them with the cluster.
    restore_drill() = drill(DrillRequest::default()) -> Drill(DrillReport);
    /// Restores the newest state that an S3 bucket with versions had at a time, and compares it with the cluster.
    /// A member of an earlier version runs an ordinary drill, whose report has no `as_of_unix_ms`.
    restore_drill_as_of(as_of_unix_ms: u64) = drill(DrillRequest { as_of_unix_ms }) -> Drill(DrillReport);
    /// Versions of a key before a revision, back to the last base before it. A member restores that base, which may
    /// take minutes. Needs the role root.
    archived_history(request: &ReadArchivedHistoryRequest)
        = read_history(request.clone()) -> History(ArchivedHistory);
    /// Lists or changes the keys of an encrypted archive, and returns them as they are afterwards.
    archive_keyring(request: &KeyringRequest) = keyring(request.clone()) -> Keyring(KeyringListing);
}
