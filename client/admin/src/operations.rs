//! The journal of events, recent traffic, and the faults of a game day. Holdfast only.

use std::ops::Range;
use std::time::Duration;

use holdfast_proto::v1::inject_fault_request::Fault;
use holdfast_proto::v1::operations_client::OperationsClient;
use holdfast_proto::v1::{
    EventsRequest, EventsResponse, InjectFaultRequest, RecordEventRequest, SecurityRequest, SecurityResponse,
    SettingsRequest, SettingsResponse, TrafficRequest, TrafficResponse,
};

use holdfast_client::internal::Route;
use holdfast_client::retry::RequestKind;
use holdfast_client::{Client, Error};

/// A full journal is larger than gRPC's default.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Events, traffic and game days.
#[easy_ext::ext(Operations)]
impl Client {
    /// The events of all members in a period of Unix milliseconds. Needs the role `holdfast:monitor`, and no quorum.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no member answers.
    pub async fn events(&self, unix_ms: Range<u64>) -> Result<EventsResponse, Error> {
        let request = EventsRequest { from_unix_ms: unix_ms.start, to_unix_ms: unix_ms.end, limit: 0 };
        let send = |channel, request| async move {
            OperationsClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX).events(request).await
        };
        self.unary(Route::read(), request, send).await
    }

    /// Adds an event to the journal. `kind` is `restore`, `upgrade` or `gameday`. Needs the role `holdfast:operator`.
    ///
    /// # Errors
    /// Rejected for another kind, a message of more than 100 bytes, or a detail of more than 2000.
    pub async fn record_event(&self, kind: &str, message: &str, detail: &str) -> Result<(), Error> {
        let [kind, message, detail] = [kind, message, detail].map(str::to_owned);
        let send = |channel, request| async move { OperationsClient::new(channel).record_event(request).await };
        // A repetition does no harm, and there may be no leader.
        self.unary(Route::read(), RecordEventRequest { kind, message, detail }, send).await.map(drop)
    }

    /// Requests, errors and latency of each member that runs, in the `period` before `to_unix_s`, or before now.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no member answers.
    pub async fn traffic(&self, period: Duration, to_unix_s: Option<u64>) -> Result<TrafficResponse, Error> {
        let seconds = u32::try_from(period.as_secs()).unwrap_or(u32::MAX);
        let send = |channel, request| async move { OperationsClient::new(channel).traffic(request).await };
        self.unary(Route::read(), TrafficRequest { seconds, to_unix_s: to_unix_s.unwrap_or(0) }, send).await
    }

    /// Checks the member at `endpoint` against the checklist of SECURITY.md. Needs the role `holdfast:monitor`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if that member does not answer.
    pub async fn security_checks(&self, endpoint: &str) -> Result<SecurityResponse, Error> {
        let send = |channel, request| async move { OperationsClient::new(channel).security(request).await };
        self.unary(Route::at(RequestKind::Read, endpoint), SecurityRequest {}, send).await
    }

    /// The settings and certificates of the member at `endpoint`. Needs the role `holdfast:operator`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if that member does not answer.
    pub async fn member_settings(&self, endpoint: &str) -> Result<SettingsResponse, Error> {
        let send = |channel, request| async move { OperationsClient::new(channel).settings(request).await };
        self.unary(Route::at(RequestKind::Read, endpoint), SettingsRequest {}, send).await
    }

    /// Injects a fault into the member at `endpoint`. It ends after three seconds unless the call is repeated.
    ///
    /// # Errors
    /// Rejected unless the member runs with `--allow-gameday`, or if `amount` is more than a minute.
    pub async fn inject_fault(&self, endpoint: &str, fault: Fault, amount: Duration) -> Result<(), Error> {
        let request = InjectFaultRequest {
            fault: fault.into(),
            ms: u32::try_from(amount.as_millis()).unwrap_or(u32::MAX),
            sync_ms: 0,
        };
        let send = |channel, request| async move { OperationsClient::new(channel).inject_fault(request).await };
        self.unary(Route::at(RequestKind::Read, endpoint), request, send).await.map(drop)
    }
}
