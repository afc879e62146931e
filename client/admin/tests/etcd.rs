//! Against a server that answers like etcd 3.7 with authentication.

use std::sync::Arc;

use futures::future::BoxFuture;
use holdfast_admin::prelude::*;
use holdfast_client::{Channel, Client, Code, Connector, Login, Options};
use tonic::Status;

struct Etcd;

impl Connector for Etcd {
    fn connect(&self, _: &str) -> BoxFuture<'static, Result<Channel, Status>> {
        let serve = async |request: tonic::codegen::http::Request<tonic::body::Body>| {
            if request.uri().path().ends_with("/Status") {
                return Ok(Status::invalid_argument("etcdserver: user name is empty").into_http());
            }
            Ok(Status::unimplemented("unknown service").into_http())
        };
        Box::pin(async move { Ok(Channel::new(tower::service_fn(serve))) })
    }
}

#[tokio::test]
async fn topology_is_unimplemented_on_an_etcd_whose_status_needs_a_login() {
    let login = Some(Login { user: "root".to_owned(), password: "secret".to_owned() });
    let client = Client::with_connector(["a"], Options { login, ..Options::default() }, Arc::new(Etcd)).unwrap();
    assert_eq!(client.topology().await.expect_err("no Holdfast").code(), Some(Code::Unimplemented));
}
