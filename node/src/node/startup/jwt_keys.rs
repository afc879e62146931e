//! Reads the keys for JSON Web Tokens.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::env::{self, Disk};
use holdfast_base::rt;
use holdfast_store::auth::{Jwt, TokenProvider, TokenSettings};

use crate::node::StartError;

/// Maximum size of a key file, in bytes.
const KEY_BYTES_MAX: u64 = 64 * 1024;

pub async fn read(settings: &TokenSettings, disk: &Arc<dyn Disk>) -> Result<TokenProvider, StartError> {
    match settings {
        TokenSettings::Simple { ttl } => Ok(TokenProvider::Simple { ttl: *ttl }),
        TokenSettings::Jwt { method, public_key, private_key, ttl } => {
            let public = read_key(disk, public_key.clone()).await?;
            let private = read_key(disk, private_key.clone()).await?;
            let jwt = Jwt::new(method, public.as_deref(), private.as_deref(), *ttl).map_err(StartError::TokenKeys)?;
            Ok(TokenProvider::Jwt(Arc::new(jwt)))
        }
    }
}

async fn read_key(disk: &Arc<dyn Disk>, path: Option<PathBuf>) -> Result<Option<Vec<u8>>, StartError> {
    let Some(path) = path else { return Ok(None) };
    let (disk, shown) = (Arc::clone(disk), path.clone());
    let read = rt::spawn_blocking(move || read_file(disk.as_ref(), &path)).await.and_then(|read| read);
    read.map(Some).map_err(|source| StartError::TokenKeyFile { path: shown, source })
}

fn read_file(disk: &dyn Disk, path: &Path) -> std::io::Result<Vec<u8>> {
    let bytes = env::read_file(disk, path, KEY_BYTES_MAX + 1)?;
    if bytes.len() as u64 > KEY_BYTES_MAX {
        return Err(std::io::Error::other(format!("key file too large: more than {KEY_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}
