//! The client of a Kubernetes KMS v2 plugin, which keeps a master key in a cloud's key service, Vault or an HSM.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::codec::hex;
use holdfast_base::rt;
use holdfast_proto::archive::WrappedKey;
use holdfast_proto::kms::key_management_service_client::KeyManagementServiceClient;
use holdfast_proto::kms::{DecryptRequest, EncryptRequest, EncryptResponse, StatusRequest, StatusResponse};
use holdfast_proto::v1::MasterKey;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use super::keyring::master_of;
use crate::archive::objects::sha256;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Calls are rare, so each has its own connection. `send` also gets an id for the plugin's log.
async fn call<T, F>(
    socket: &Path,
    send: impl FnOnce(KeyManagementServiceClient<Channel>, String) -> F,
) -> Result<T, String>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let failed = |detail: &str| format!("KMS plugin failed: {}: {detail}", socket.display());
    let endpoint = Endpoint::from_shared(format!("unix://{}", socket.display()));
    let channel = endpoint.map_err(|error| failed(&error.to_string()))?.connect_lazy();
    let sending = send(KeyManagementServiceClient::new(channel), format!("holdfast-{:016x}", rt::random_u64()));
    let answer = rt::timeout(TIMEOUT, Box::pin(sending)).await.map_err(|_| failed("no answer"))?;
    answer.map(Response::into_inner).map_err(|status| failed(status.message()))
}

fn master_id(kms_key_id: &str) -> String {
    hex(&sha256(kms_key_id.as_bytes())[..8])
}

/// The id of the master key with which the plugin wraps now. Fails unless the plugin is healthy.
pub(super) async fn current_id(socket: &Path) -> Result<String, String> {
    let status = call(socket, async |mut client, _uid| client.status(StatusRequest {}).await);
    let StatusResponse { healthz, key_id, .. } = status.await?;
    if healthz != "ok" {
        return Err(format!("KMS plugin failed: {}: its status is {healthz:?}", socket.display()));
    }
    Ok(master_id(&key_id))
}

/// Decrypts the result once, because a role that may only encrypt would give an unreadable archive.
pub(super) async fn wrap(socket: &Path, plain: &[u8]) -> Result<WrappedKey, String> {
    let current_id = current_id(socket).await?;
    let plaintext = Bytes::copy_from_slice(plain);
    let encrypting = call(socket, async |mut client, uid| client.encrypt(EncryptRequest { plaintext, uid }).await);
    let EncryptResponse { ciphertext, key_id, annotations } = encrypting.await?;
    let id = master_id(&key_id);
    if key_id.is_empty() || id != current_id {
        let detail = "it does not encrypt with the key that its status names; try again when its rotation has ended";
        return Err(format!("KMS plugin failed: {}: {detail}", socket.display()));
    }
    let master = MasterKey { id, added_unix_ms: rt::wall_unix_ms(), kms_key_id: key_id };
    let wrapped = WrappedKey { master: Some(master), ciphertext, annotations };
    if unwrap_key(socket, &wrapped).await? != plain {
        return Err(format!("KMS plugin failed: {}: it does not decrypt what it has encrypted", socket.display()));
    }
    Ok(wrapped)
}

pub(super) async fn unwrap_key(socket: &Path, wrapped: &WrappedKey) -> Result<Vec<u8>, String> {
    let (key_id, WrappedKey { ciphertext, annotations, .. }) = (master_of(wrapped).kms_key_id, wrapped.clone());
    let send = |mut client: KeyManagementServiceClient<Channel>, uid| async move {
        client.decrypt(DecryptRequest { ciphertext, uid, key_id, annotations }).await
    };
    Ok(call(socket, send).await?.plaintext.into())
}
