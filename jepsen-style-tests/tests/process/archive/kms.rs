//! Master keys in a Kubernetes KMS v2 plugin.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use bytes::Bytes;
use holdfast_backup::encryption::Key;
use holdfast_proto::kms::key_management_service_server::{KeyManagementService, KeyManagementServiceServer};
use holdfast_proto::kms::{
    DecryptRequest, DecryptResponse, EncryptRequest, EncryptResponse, StatusRequest, StatusResponse,
};
use tonic::{Request, Response, Status};

use super::encryption::key_file;
use super::fixture::{Store, ctl, expect, started};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Decrypts {
    AllVersions,
    /// Like Azure's.
    CurrentVersion,
}

/// Its key has versions, and it needs its annotation back.
struct Plugin {
    key: Key,
    decrypts: Decrypts,
    version: AtomicU8,
    is_healthy: AtomicBool,
}

impl Plugin {
    fn serve(socket: &Path, decrypts: Decrypts) -> Arc<Self> {
        let plugin = Arc::new(Self { key: Key::random(), decrypts, version: 1.into(), is_healthy: true.into() });
        let listener = tokio::net::UnixListener::bind(socket).expect("a socket");
        let incoming =
            futures::stream::poll_fn(move |context| listener.poll_accept(context).map_ok(|it| it.0).map(Some));
        let service = KeyManagementServiceServer::from_arc(Arc::clone(&plugin));
        tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(service, incoming));
        plugin
    }

    fn key_id(&self) -> String {
        format!("version-{}", self.version.load(Ordering::Relaxed))
    }

    fn rotate(&self) {
        self.version.fetch_add(1, Ordering::Relaxed);
    }
}

impl KeyManagementService for Plugin {
    async fn status(&self, _request: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let healthz = if self.is_healthy.load(Ordering::Relaxed) { "ok" } else { "sealed" }.to_owned();
        Ok(Response::new(StatusResponse { version: "v2".to_owned(), healthz, key_id: self.key_id() }))
    }

    async fn encrypt(&self, request: Request<EncryptRequest>) -> Result<Response<EncryptResponse>, Status> {
        let key_id = self.key_id();
        let ciphertext = self.key.seal(format!("{key_id}note").as_bytes(), &request.get_ref().plaintext).into();
        let annotations = [("example.org".to_owned(), Bytes::from("note"))].into();
        Ok(Response::new(EncryptResponse { ciphertext, key_id, annotations }))
    }

    async fn decrypt(&self, request: Request<DecryptRequest>) -> Result<Response<DecryptResponse>, Status> {
        let DecryptRequest { ciphertext, key_id, annotations, .. } = request.into_inner();
        if self.decrypts == Decrypts::CurrentVersion && key_id != self.key_id() {
            return Err(Status::unknown("another version"));
        }
        let context = [key_id.as_bytes(), annotations.get("example.org").map_or(&[], |note| &note[..])].concat();
        let plaintext = self.key.open(&context, &ciphertext).ok_or_else(|| Status::invalid_argument("not mine"))?;
        Ok(Response::new(DecryptResponse { plaintext: plaintext.into() }))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn master_key_of_a_kms_plugin_rotates_and_may_be_away() {
    let store = Store::directory();
    let (socket, away) = (store.folder.path().join("kms.sock"), store.folder.path().join("away.sock"));
    let plugin = Plugin::serve(&socket, Decrypts::AllVersions);
    let mut cluster = started(&store.spec(1).flag("--archive-kms-socket", socket.display())).await;
    expect(&ctl(&cluster, "backup keys list"), 0, &["KMS version-1"]);
    plugin.rotate();
    plugin.is_healthy.store(false, Ordering::Relaxed);
    expect(&ctl(&cluster, "backup keys rotate"), 1, &["its status is \"sealed\""]);
    plugin.is_healthy.store(true, Ordering::Relaxed);
    expect(&ctl(&cluster, "backup keys rotate"), 0, &["KMS version-2"]);

    std::fs::rename(&socket, &away).unwrap();
    expect(&ctl(&cluster, "put key value"), 0, &[]);
    expect(&ctl(&cluster, "backup now"), 0, &[]);
    expect(&ctl(&cluster, "backup doctor"), 11, &["KMS plugin failed"]);
    cluster.terminate(0).await;
    let restore = format!("--to latest --data-dir {}/restored --archive-kms-socket", store.folder.path().display());
    expect(&store.restore(&format!("{restore} {}", socket.display())), 1, &["KMS plugin failed"]);
    expect(&store.restore(&format!("{restore} {}", away.display())), 0, &["Restored revision 2,"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_needs_a_new_key_and_works_with_a_plugin_of_one_version() {
    let store = Store::directory();
    let (socket, (offline, _)) = (store.folder.path().join("kms.sock"), key_file(&store, "offline"));
    let plugin = Plugin::serve(&socket, Decrypts::CurrentVersion);
    let mut cluster = started(&store.spec(1).flag("--archive-kms-socket", socket.display())).await;
    expect(&ctl(&cluster, "put key value"), 0, &[]);
    expect(&ctl(&cluster, "backup keys rotate"), 1, &["KMS key unchanged", "--same-kms-key"]);
    expect(&ctl(&cluster, "backup keys rotate --same-kms-key"), 0, &["KMS version-1"]);
    plugin.rotate();
    expect(&ctl(&cluster, "backup doctor"), 11, &["the plugin has a new key"]);
    expect(&ctl(&cluster, "backup keys rotate"), 0, &["KMS version-2"]);

    // A member that has restarted with the new plugin has no data key in memory.
    expect(&ctl(&cluster, &format!("backup keys add {offline}")), 0, &[]);
    expect(&ctl(&cluster, "backup now"), 0, &[]);
    cluster.terminate(0).await;
    plugin.rotate();
    cluster.restart(0).await;
    expect(&ctl(&cluster, "backup keys rotate"), 1, &["wrong key"]);
    expect(&ctl(&cluster, &format!("backup keys rotate --with {offline}")), 0, &["KMS version-3"]);
    cluster.terminate(0).await;
    let restore = format!("--to latest --data-dir {offline}.restored --archive-kms-socket {}", socket.display());
    expect(&store.restore(&restore), 0, &["Restored revision 2,"]);
}
