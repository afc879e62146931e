//! Sends a [`Get`]: to the client's own zone if it may be stale, and to any member if there is no quorum.

use std::future::IntoFuture;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::call::Route;
use crate::client::RequestSettings;
use crate::connection::endpoints::Target;
use crate::keys::kv::stub;
use crate::retry::{self, RequestKind};
use crate::{Client, Error, Get, rt};

/// How long a fallback read waits for one member before it also queries the next.
const FALLBACK_STAGGER_MAX: Duration = Duration::from_millis(200);

/// The result of [`Get::or_stale`].
#[derive(Clone, Debug, PartialEq)]
pub struct MaybeStale {
    /// Its header has the revision that was read.
    pub response: RangeResponse,
    /// The read was serializable: it may miss any number of acknowledged writes.
    pub is_possibly_stale: bool,
}

impl IntoFuture for Get<Client> {
    type Output = Result<RangeResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.read(self.client.request_deadline(), Route::read()).await })
    }
}

impl Get<Client> {
    /// Reads as usual for up to half of the time, or until every endpoint has failed. If no quorum has answered by
    /// then, reads the state of any member within the same deadline, and marks the result.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no member answers at all. A rejection is returned without a second read.
    pub async fn or_stale(self) -> Result<MaybeStale, Error> {
        let deadline = self.client.request_deadline();
        let halfway = rt::Instant::now() + rt::time_until(deadline) / 2;
        match self.read(halfway, Route { has_fallback: true, ..Route::read() }).await {
            Ok(response) => Ok(MaybeStale { response, is_possibly_stale: self.request.serializable }),
            Err(Error::Unavailable { .. }) => {
                Ok(MaybeStale { response: self.read_any_member(deadline).await?, is_possibly_stale: true })
            }
            Err(error) => Err(error),
        }
    }

    async fn read(&self, deadline: rt::Instant, mut route: Route) -> Result<RangeResponse, Error> {
        let core = &self.client.core;
        route.is_point_read = self.request.range_end.is_empty();
        route.is_serializable = self.request.serializable;
        route.max_staleness = self.max_staleness;
        if let Some(zone) = core.options.zone.as_ref().filter(|_| self.max_staleness.is_some()) {
            core.learn_zones(zone, deadline).await;
            route.target = Target::Zone(zone.clone());
        }
        self.send(route, self.request.clone(), deadline).await
    }

    /// Queries one member after the other, without giving up on the earlier ones. Without a quorum, the client cannot
    /// distinguish a member that hangs from one that waits for a leader.
    async fn read_any_member(&self, deadline: rt::Instant) -> Result<RangeResponse, Error> {
        let core = &self.client.core;
        core.require_one_primary().await.map_err(|status| retry::into_error(RequestKind::Read, &status))?;
        let addresses = core.endpoints.addresses_by_preference(core.options.zone.as_deref());
        let stagger = rt::time_until(deadline).div_f64(addresses.len() as f64 + 1.0).min(FALLBACK_STAGGER_MAX);
        let mut reads = FuturesUnordered::new();
        for (position, address) in (0..).zip(addresses) {
            reads.push(async move {
                rt::sleep(stagger * position).await;
                let request = RangeRequest { serializable: true, ..self.request.clone() };
                self.send(Route::at(RequestKind::Read, &address), request, deadline).await
            });
        }
        loop {
            match reads.next().await.expect("a client has an endpoint, and the last result is returned") {
                Err(Error::Unavailable { .. }) if !reads.is_empty() => {}
                result => return result,
            }
        }
    }

    async fn send(&self, route: Route, request: RangeRequest, deadline: rt::Instant) -> Result<RangeResponse, Error> {
        let settings = RequestSettings { deadline: Some(deadline), ..self.client.settings.clone() };
        let client = self.client.with_settings(settings);
        let send = |channel, request| {
            let mut stub = stub(&client.core, channel);
            async move { stub.range(request).await }
        };
        client.unary(route, request, send).await
    }
}
