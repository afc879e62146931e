//! Calls that travel together have the outcomes that they would have alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::{BoxFuture, join_all};
use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_client::{Channel, Client, Connector, ErrorKind, Login, Options, TcpConnector};
use holdfast_jepsen::testbed::process::{WAIT_TIMEOUT, until};
use tonic::Status;
use tower::ServiceExt as _;

use crate::cluster::start_holdfast;

/// Counts the calls of KV that are sent alone.
struct Counting(Arc<AtomicUsize>);

impl Connector for Counting {
    fn connect(&self, address: &str) -> BoxFuture<'static, Result<Channel, Status>> {
        let (connecting, alone) = (TcpConnector::new(Options::default()).connect(address), Arc::clone(&self.0));
        let count = move |request: http::Request<tonic::body::Body>| {
            alone.fetch_add(request.uri().path().starts_with("/etcdserverpb.KV/").into(), Ordering::Relaxed);
            request
        };
        Box::pin(async move { Ok(Channel::new(connecting.await?.map_request(count))) })
    }
}

#[tokio::test]
async fn each_call_of_a_batch_has_its_own_revision_permission_and_response() {
    let Some(cluster) = start_holdfast(1).await else { return };
    let admin = cluster.client();
    // Together more than the default limit of the gRPC library.
    for number in 0..8 {
        admin.put(format!("app/large/{number}"), vec![7; 600_000]).await.expect("a put");
    }
    for name in ["root", "app"] {
        admin.role_add(name).await.expect("a role");
        admin.user_add(name, Some("secret")).await.expect("a user");
        admin.user_grant_role(name, name).await.expect("a grant");
    }
    admin.role_grant_permission("app", Access::Readwrite, PermittedKeys::prefix("app/")).await.expect("a permission");
    admin.auth_enable().await.expect("authentication");

    let (alone, login) = (Arc::new(AtomicUsize::new(0)), Login { user: "app".into(), password: "secret".into() });
    let options = Options { login: Some(login), ..Options::default() };
    let client =
        Client::with_connector(cluster.endpoints(), options, Arc::new(Counting(alone.clone()))).expect("valid");
    let is_batching = async || {
        alone.store(0, Ordering::Relaxed);
        join_all((0..40).map(|_| client.get("app/none").into_future())).await;
        let count = alone.load(Ordering::Relaxed);
        if count < 10 { Ok(()) } else { Err(format!("{count} calls went alone")) }
    };
    until(WAIT_TIMEOUT, "batches", &is_batching).await;

    alone.store(0, Ordering::Relaxed);
    let put = |number: usize| client.put(format!("{}/{number}", ["app", "other"][number % 2]), number.to_string());
    let large = async { client.delete("app/large/").prefix().prev_kv().await };
    let (puts, large) = futures::join!(join_all((0..40).map(|number| put(number).into_future())), large);
    assert!(alone.load(Ordering::Relaxed) < 10);
    let deleted = large.expect("a deletion").prev_kvs;
    assert!(deleted.len() == 8 && deleted.iter().all(|kv| kv.value == vec![7; 600_000]));
    for (number, put) in puts.into_iter().enumerate() {
        if number % 2 == 1 {
            assert_eq!(put.expect_err("no permission").kind(), ErrorKind::PermissionDenied);
            continue;
        }
        let stored = client.get(format!("app/{number}")).await.expect("a get").kvs.remove(0);
        assert_eq!(stored.value, number.to_string());
        assert_eq!(stored.mod_revision, put.expect("a put").header.expect("a header").revision);
    }
}
