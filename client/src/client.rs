//! The client: a handle that is cheap to clone and safe to share.

use std::sync::{Arc, Weak};
use std::time::Duration;

use holdfast_proto::etcdserverpb::cluster_client::ClusterClient;
use holdfast_proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use tonic::metadata::MetadataMap;

use crate::call::Route;
use crate::call::idempotency::{CallerKey, KeySource};
use crate::client_core::ClientCore;
use crate::connection::connect::{Connector, TcpConnector};
use crate::connection::endpoints::Endpoints;
use crate::{Error, Options, Priority, rt};

/// Longer timeouts are cut to this, so that clocks and `grpc-timeout` can represent them.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// A client of one cluster, or of a primary and its secondaries. Clones share connections and the known state.
#[derive(Clone)]
pub struct Client {
    pub(crate) core: Arc<ClientCore>,
    pub(crate) settings: RequestSettings,
    /// Keeps the list of endpoints up to date. Ends with the last clone.
    _sync: Option<Arc<rt::Task>>,
}

/// What the `with_` methods set for the requests of one handle.
#[derive(Clone, Default)]
pub(crate) struct RequestSettings {
    pub(crate) priority: Option<Priority>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) deadline: Option<rt::Instant>,
    pub(crate) key: Option<CallerKey>,
    /// Of a relayed call: the metadata of its caller, and the automatic keys of that caller's user.
    pub(crate) metadata: Option<Arc<MetadataMap>>,
    pub(crate) keys: Option<Arc<KeySource>>,
}

impl RequestSettings {
    /// Adds what every request of the handle carries.
    pub(crate) fn insert_into(&self, metadata: &mut MetadataMap) {
        if let Some(relayed) = self.metadata.as_deref() {
            metadata.as_mut().extend(relayed.clone().into_headers());
        }
        if let Some(priority) = self.priority {
            priority.insert_into(metadata);
        }
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("endpoints", &self.endpoints()).finish_non_exhaustive()
    }
}

impl Client {
    /// A client of the cluster that `endpoints` belong to (`http://host:port`, `host:port` or `unix://path`). Connects
    /// lazily, when an endpoint is first needed.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for an empty list, a malformed endpoint, invalid options, or an `http` endpoint with
    /// TLS options.
    pub fn connect<E>(endpoints: impl IntoIterator<Item = E>, options: Options) -> Result<Self, Error>
    where
        E: Into<String>,
    {
        let endpoints: Vec<String> = endpoints.into_iter().map(Into::into).collect();
        for endpoint in endpoints.iter().filter(|endpoint| !endpoint.trim().is_empty()) {
            holdfast_proto::endpoint::parse_endpoint(endpoint)
                .map_err(|why| Error::InvalidArgument(format!("invalid endpoint: {why}")))?;
            crate::connection::connect::url_for(endpoint.trim(), &options).map_err(Error::InvalidArgument)?;
        }
        let connector = Arc::new(TcpConnector::new(options.clone()));
        Self::with_connector(endpoints, options, connector)
    }

    /// Like [`connect`](Self::connect), over another transport.
    ///
    /// # Errors
    /// As for [`connect`](Self::connect).
    pub fn with_connector<E>(
        endpoints: impl IntoIterator<Item = E>,
        options: Options,
        connector: Arc<dyn Connector>,
    ) -> Result<Self, Error>
    where
        E: Into<String>,
    {
        options.check()?;
        let endpoints = Endpoints::new(endpoints.into_iter().map(Into::into).collect())?;
        let every = options.endpoint_sync_interval;
        let core = Arc::new(ClientCore::new(endpoints, options, connector));
        let sync = every.map(|every| {
            let core = Arc::downgrade(&core);
            Arc::new(rt::spawn(keep_synced(core, every)))
        });
        Ok(Self { core, settings: RequestSettings::default(), _sync: sync })
    }

    /// A handle whose requests have `priority`. It shares the connections. Without this, the server decides by the kind
    /// of request, and the client counts the request as [`Priority::P1`].
    #[must_use]
    pub fn with_priority(&self, priority: Priority) -> Self {
        self.with_settings(RequestSettings { priority: Some(priority), ..self.settings.clone() })
    }

    /// A handle whose requests each get `timeout` instead of [`Options::request_timeout`].
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        self.with_settings(RequestSettings { timeout: Some(timeout), ..self.settings.clone() })
    }

    /// A handle whose requests all end by `deadline` instead of after [`Options::request_timeout`]. If the handle also
    /// has a [timeout](Self::with_timeout), the earlier end applies. Servers get the time that is left.
    ///
    /// The deadline does not limit how long a watch or a session lasts, or how long a lock is awaited.
    #[must_use]
    pub fn with_deadline(&self, deadline: std::time::Instant) -> Self {
        self.with_settings(RequestSettings { deadline: Some(deadline.into()), ..self.settings.clone() })
    }

    pub(crate) fn with_settings(&self, settings: RequestSettings) -> Self {
        Self { settings, ..self.clone() }
    }

    /// A handle for work that outlives one request: without the caller's deadline and idempotency key.
    pub(crate) fn long_lived(&self) -> Self {
        self.with_settings(RequestSettings { deadline: None, key: None, ..self.settings.clone() })
    }

    /// Makes the automatic keys of this handle.
    pub(crate) fn key_source(&self) -> &KeySource {
        self.settings.keys.as_deref().unwrap_or(&self.core.keys)
    }

    /// The deadline of a request that begins now.
    #[doc(hidden)]
    #[must_use]
    pub fn request_deadline(&self) -> rt::Instant {
        self.deadline_or(self.core.options.request_timeout)
    }

    /// Like [`request_deadline`](Self::request_deadline), with another default timeout.
    pub(crate) fn deadline_or(&self, default_timeout: Duration) -> rt::Instant {
        let left = self.settings.deadline.map(rt::time_until);
        let timeout = self.settings.timeout.into_iter().chain(left).min().unwrap_or(default_timeout);
        rt::Instant::now() + timeout.min(TIMEOUT_MAX)
    }

    /// The options with which the client was created.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.core.options
    }

    /// The endpoints in use, as given or as announced by members.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.core.endpoints.addresses()
    }

    /// The leader's endpoint, if known.
    #[must_use]
    pub fn leader_endpoint(&self) -> Option<String> {
        self.core.endpoints.leader_address()
    }

    /// Queries all endpoints for the leader and returns its member ID.
    pub async fn find_leader(&self) -> Option<u64> {
        self.core.find_leader().await
    }

    /// The members, as a linearizable read.
    ///
    /// # Errors
    /// [`Error::Unavailable`] without a quorum.
    pub async fn member_list(&self) -> Result<MemberListResponse, Error> {
        self.list_members(MemberListRequest { linearizable: true }).await
    }

    /// The members as one member sees them: works without a quorum, but may miss the newest changes.
    ///
    /// # Errors
    /// [`Error::Unavailable`] when no member answers.
    pub async fn member_list_serializable(&self) -> Result<MemberListResponse, Error> {
        self.list_members(MemberListRequest { linearizable: false }).await
    }

    async fn list_members(&self, request: MemberListRequest) -> Result<MemberListResponse, Error> {
        let send = |channel, request| async move { ClusterClient::new(channel).member_list(request).await };
        self.unary(Route::read(), request, send).await
    }

    /// Replaces the endpoints by the client URLs of the members. Omits learners, which serve no requests, and members
    /// without client URLs. Endpoints of a secondary stay, and so do those that have never answered and may be such.
    ///
    /// # Errors
    /// Those of [`member_list`](Self::member_list). The endpoints then stay as they are.
    pub async fn sync_endpoints(&self) -> Result<Vec<String>, Error> {
        let list = self.member_list().await?;
        if self.core.endpoints.all().iter().any(|slot| slot.cluster_id().is_none()) {
            // Its answers name the cluster of each endpoint.
            self.find_leader().await;
        }
        let cluster_id = list.header.unwrap_or_default().cluster_id;
        let serving = list.members.into_iter().filter(|member| !member.is_learner);
        self.core.endpoints.replace(serving.flat_map(|member| member.client_ur_ls).collect(), cluster_id);
        Ok(self.endpoints())
    }
}

async fn keep_synced(core: Weak<ClientCore>, every: Duration) {
    loop {
        let Some(core) = core.upgrade() else { return };
        let client = Client { core, settings: RequestSettings::default(), _sync: None };
        if let Err(error) = client.sync_endpoints().await {
            tracing::warn!(%error, "endpoint sync failed");
        }
        drop(client);
        rt::sleep(every).await;
    }
}
