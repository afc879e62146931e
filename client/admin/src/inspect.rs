//! What the store holds, who has written it, and who loads it. Holdfast only.
//!
//! Any user may call these methods. They cover only keys that the user may read, and are rejected with
//! [`tonic::Code::PermissionDenied`] if the request names no such key. `inspect.proto` describes each field.

use std::time::Duration;

use holdfast_proto::v1::inspect_client::InspectClient;
use holdfast_proto::v1::{
    DiffRequest, DiffResponse, HistoryRequest, HistoryResponse, ListLeasesRequest, ListLeasesResponse, ListRequest,
    ListResponse, LoadRequest, LoadResponse, LocksRequest, LocksResponse, UsageRequest, UsageResponse,
};

use holdfast_client::Channel;
use holdfast_client::internal::Route;
use holdfast_client::{Client, Error};

/// For requests that may visit every key below a prefix.
const SCAN_TIMEOUT: Duration = Duration::from_secs(600);

/// What the store holds, and who loads it.
#[easy_ext::ext(Inspect)]
impl Client {
    /// One page of the keys and prefixes directly below a prefix, in their order. May take as long as
    /// [`usage`](Self::usage).
    ///
    /// # Errors
    /// Rejected with [`tonic::Code::OutOfRange`] if the revision is compacted or in the future.
    pub async fn list_level(&self, request: ListRequest) -> Result<ListResponse, Error> {
        let send = |channel, request| async move { inspect_stub(self, channel).list(request).await };
        self.unary(scan_route(self, request.serializable), request, send).await
    }

    /// The sizes of the keys and prefixes directly below a prefix, largest first. A member that has accepted the
    /// request gets ten minutes, unless this handle has a [timeout](Client::with_timeout) or a deadline.
    pub async fn usage(&self, request: UsageRequest) -> Result<UsageResponse, Error> {
        let send = |channel, request| async move { inspect_stub(self, channel).usage(request).await };
        self.unary(scan_route(self, request.serializable), request, send).await
    }

    /// One page of the versions of a key, newest first. [`archived_history`](crate::Archive::archived_history) has
    /// those that are compacted.
    pub async fn key_history(&self, request: HistoryRequest) -> Result<HistoryResponse, Error> {
        let send = |channel, request| async move { inspect_stub(self, channel).history(request).await };
        self.unary(read_route(request.serializable), request, send).await
    }

    /// One page of the keys that were written between two revisions. May take as long as [`usage`](Self::usage).
    ///
    /// # Errors
    /// Rejected with [`tonic::Code::OutOfRange`] if a revision is compacted or in the future.
    pub async fn diff(&self, request: DiffRequest) -> Result<DiffResponse, Error> {
        let send = |channel, request| async move { inspect_stub(self, channel).diff(request).await };
        self.unary(scan_route(self, request.serializable), request, send).await
    }

    /// Locks and elections with their holders and waiters, also those of etcd's clients.
    pub async fn locks(&self, request: LocksRequest) -> Result<LocksResponse, Error> {
        let send = |channel, request| async move { inspect_stub(self, channel).locks(request).await };
        self.unary(scan_route(self, request.serializable), request, send).await
    }

    /// One page of leases with their owners, remaining times and keys.
    pub async fn lease_summaries(&self, request: ListLeasesRequest) -> Result<ListLeasesResponse, Error> {
        let send = |channel, request| async move { inspect_stub(self, channel).leases(request).await };
        self.unary(scan_route(self, request.serializable), request, send).await
    }

    /// The recent calls on all members, by prefix, user and client address. Needs no quorum. Without the role root,
    /// only the user's own calls are counted.
    pub async fn load(&self, request: LoadRequest) -> Result<LoadResponse, Error> {
        let send = |channel, request| async move { inspect_stub(self, channel).load(request).await };
        self.unary(read_route(true), request, send).await
    }
}

fn inspect_stub(client: &Client, channel: Channel) -> InspectClient<Channel> {
    InspectClient::new(channel).max_decoding_message_size(client.options().response_bytes_max)
}

fn scan_route(client: &Client, is_serializable: bool) -> Route {
    let timeout = Some(SCAN_TIMEOUT.max(client.options().request_timeout));
    read_route(is_serializable).expensive(timeout)
}

fn read_route(is_serializable: bool) -> Route {
    Route { is_serializable, ..Route::read() }
}
