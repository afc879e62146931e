//! Resolves host names of members, with a cache of the last known addresses.
//!
//! ```text
//!   connection to a name ---> lookup, in its own task, one at a time for each name
//!                               succeeded within LOOKUP_WAIT: its addresses
//!                               failed or still running:      the addresses of the last successful lookup
//! ```
//!
//! So members can connect without a name server, and a hanging lookup uses one thread per name and delays nothing. An
//! old address may belong to another host: TLS checks its name, and messages contain the member's id.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use holdfast_base::rt;
use hyper_util::client::legacy::connect::dns::Name;
use parking_lot::Mutex;

/// How long to wait for a lookup if older addresses are known.
const LOOKUP_WAIT: Duration = Duration::from_millis(200);

type Addresses = Vec<SocketAddr>;
type Lookup = Shared<BoxFuture<'static, Result<Addresses, Arc<io::Error>>>>;
type LookupFn = dyn Fn(String) -> BoxFuture<'static, io::Result<Addresses>> + Send + Sync;

/// Cheap to clone; clones share the cache.
#[derive(Clone)]
pub struct Resolver {
    inner: Arc<Inner>,
}

struct Inner {
    lookup_fn: Box<LookupFn>,
    hosts: Mutex<BTreeMap<String, Host>>,
}

#[derive(Default)]
struct Host {
    /// From the last successful lookup.
    known: Addresses,
    running: Option<Lookup>,
    /// Whether the use of old addresses was logged.
    is_stale: bool,
}

impl Default for Resolver {
    /// Uses the system's resolver: `/etc/hosts`, DNS and other configured sources.
    fn default() -> Self {
        Self::new(|host| async move { Ok(tokio::net::lookup_host((host, 0)).await?.collect()) }.boxed())
    }
}

impl Resolver {
    fn new(lookup: impl Fn(String) -> BoxFuture<'static, io::Result<Addresses>> + Send + Sync + 'static) -> Self {
        Self { inner: Arc::new(Inner { lookup_fn: Box::new(lookup), hosts: Mutex::default() }) }
    }

    /// Their ports are 0.
    pub async fn resolve(&self, host: &str) -> io::Result<Addresses> {
        let (lookup, known) = self.join_lookup(host);
        if known.is_empty() {
            return lookup.await.map_err(|error| io::Error::new(error.kind(), format!("{host}: {error}")));
        }
        // A failure is logged by the lookup's task, perhaps much later.
        Ok(rt::timeout(LOOKUP_WAIT, lookup).await.ok().and_then(Result::ok).unwrap_or(known))
    }

    /// Sorted, because name servers often change the order.
    pub fn known(&self) -> BTreeMap<String, Vec<IpAddr>> {
        let hosts = self.inner.hosts.lock();
        let known = hosts.iter().filter(|(_, host)| !host.known.is_empty());
        let sorted = |host: &Host| host.known.iter().map(SocketAddr::ip).collect::<BTreeSet<_>>().into_iter().collect();
        known.map(|(name, host)| (name.clone(), sorted(host))).collect()
    }

    /// Adds addresses from an earlier run.
    pub fn add_known(&self, known: BTreeMap<String, Vec<IpAddr>>) {
        let mut hosts = self.inner.hosts.lock();
        for (name, addresses) in known {
            let entry = hosts.entry(name).or_default();
            if entry.known.is_empty() {
                entry.known = addresses.into_iter().map(|ip| SocketAddr::new(ip, 0)).collect();
            }
        }
    }

    /// Joins or starts a lookup. Also returns the cached addresses.
    fn join_lookup(&self, host: &str) -> (Lookup, Addresses) {
        let mut hosts = self.inner.hosts.lock();
        let entry = hosts.entry(host.to_owned()).or_default();
        if let Some(running) = &entry.running {
            return (running.clone(), entry.known.clone());
        }
        let (inner, name) = (Arc::clone(&self.inner), host.to_owned());
        // In a task, so that it continues for the next attempt.
        let task = rt::spawn(async move {
            let found = (inner.lookup_fn)(name.clone()).await;
            inner.finish(&name, found)
        });
        let lookup: Lookup = task
            .map(|ended| ended.unwrap_or_else(|panicked| Err(Arc::new(io::Error::other(panicked)))))
            .boxed()
            .shared();
        entry.running = Some(lookup.clone());
        (lookup, entry.known.clone())
    }
}

impl Inner {
    fn finish(&self, name: &str, found: io::Result<Addresses>) -> Result<Addresses, Arc<io::Error>> {
        let mut hosts = self.hosts.lock();
        let entry = hosts.entry(name.to_owned()).or_default();
        entry.running = None;
        let found = found.and_then(|found| match found.is_empty() {
            true => Err(io::Error::new(io::ErrorKind::NotFound, "name has no address")),
            false => Ok(found),
        });
        if let Err(error) = &found
            && !entry.known.is_empty()
            && !std::mem::replace(&mut entry.is_stale, true)
        {
            let addresses = &entry.known;
            tracing::warn!(
                host = name,
                %error,
                ?addresses,
                doc = "docs/runbooks/network.md#name-lookup-failed",
                "name lookup failed, using cache"
            );
        }
        let found = found.map_err(Arc::new)?;
        if std::mem::take(&mut entry.is_stale) {
            tracing::info!(host = name, addresses = ?found, "name lookup recovered");
        }
        entry.known.clone_from(&found);
        Ok(found)
    }
}

impl tower_service::Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let resolver = self.clone();
        async move { resolver.resolve(name.as_str()).await.map(IntoIterator::into_iter) }.boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// How the name server responds next.
    #[derive(Clone, Copy, PartialEq)]
    enum Server {
        Answers(u8),
        Fails,
        Hangs,
    }

    struct Dns {
        resolver: Resolver,
        server: Arc<Mutex<Server>>,
        lookups: Arc<AtomicUsize>,
    }

    fn address(last: u8) -> Addresses {
        vec![SocketAddr::from(([10, 0, 0, last], 0))]
    }

    fn dns(first: Server) -> Dns {
        let (server, lookups) = (Arc::new(Mutex::new(first)), Arc::new(AtomicUsize::new(0)));
        let (server_state, counted) = (Arc::clone(&server), Arc::clone(&lookups));
        let resolver = Resolver::new(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            let now = *server_state.lock();
            async move {
                match now {
                    Server::Answers(last) => Ok(address(last)),
                    Server::Fails => Err(io::Error::other("no name server")),
                    Server::Hangs => futures::future::pending().await,
                }
            }
            .boxed()
        });
        Dns { resolver, server, lookups }
    }

    #[tokio::test]
    async fn cached_addresses_are_used_while_lookups_fail() {
        let dns = dns(Server::Answers(1));
        assert_eq!(dns.resolver.resolve("n1").await.unwrap(), address(1));
        *dns.server.lock() = Server::Fails;
        assert_eq!(dns.resolver.resolve("n1").await.unwrap(), address(1));
        assert!(dns.resolver.resolve("never-known").await.unwrap_err().to_string().contains("no name server"));
        *dns.server.lock() = Server::Answers(2);
        assert_eq!(dns.resolver.resolve("n1").await.unwrap(), address(2));
    }

    #[tokio::test]
    async fn hanging_lookup_blocks_nothing_and_runs_once() {
        let dns = dns(Server::Answers(1));
        dns.resolver.resolve("n1").await.unwrap();
        *dns.server.lock() = Server::Hangs;
        let all = futures::future::join_all((0..100).map(|_| dns.resolver.resolve("n1"))).await;
        assert!(all.iter().all(|found| found.as_ref().is_ok_and(|found| *found == address(1))));
        assert_eq!(dns.lookups.load(Ordering::Relaxed), 2, "one that was answered, one that hangs");
    }
}
