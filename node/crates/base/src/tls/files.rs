//! A snapshot of the files of one port, for loading and comparing the same contents.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::TlsError;
use crate::env::{Disk, read_file};
use crate::types::{KeyPairFiles, PortTlsSettings, ServerCertSource};

const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Contents, or read errors.
#[derive(Debug)]
pub struct Files {
    contents: BTreeMap<PathBuf, Result<Vec<u8>, String>>,
}

/// Hash of the contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub(super) [u8; 32]);

pub fn paths(port: &PortTlsSettings) -> Vec<PathBuf> {
    let own = match &port.server_certificate {
        ServerCertSource::Files(pair) => Some(pair),
        ServerCertSource::None | ServerCertSource::SelfSigned => None,
    };
    let pairs = own.into_iter().chain(&port.client_key_pair);
    let of_pairs = pairs.flat_map(|KeyPairFiles { certificate, key }| [certificate.clone(), key.clone()]);
    of_pairs.chain(port.trusted_ca_file.clone()).chain(port.crl_file.clone()).collect()
}

impl Files {
    /// Blocks.
    pub fn read(disk: &dyn Disk, paths: &[PathBuf]) -> Self {
        let contents = paths.iter().map(|path| (path.clone(), read(disk, path))).collect();
        Self { contents }
    }

    /// Files that are on no disk. Their names appear in errors.
    pub fn of(files: &[(&str, &[u8])]) -> Self {
        Self { contents: files.iter().map(|(name, bytes)| (name.into(), Ok(bytes.to_vec()))).collect() }
    }

    pub fn bytes(&self, file: &Path) -> Result<&[u8], TlsError> {
        match self.contents.get(file) {
            Some(Ok(bytes)) => Ok(bytes),
            Some(Err(reason)) => Err(TlsError::Unreadable { file: file.to_owned(), reason: reason.clone() }),
            None => Err(TlsError::Unreadable { file: file.to_owned(), reason: "not requested".to_owned() }),
        }
    }

    pub fn fingerprint(&self) -> Fingerprint {
        let mut hash = Sha256::new();
        for (path, contents) in &self.contents {
            let (kind, bytes) = match contents {
                Ok(bytes) => (1_u8, bytes.as_slice()),
                Err(reason) => (0_u8, reason.as_bytes()),
            };
            hash.update(path.as_os_str().as_encoded_bytes());
            hash.update([0, kind]);
            hash.update(u64::try_from(bytes.len()).unwrap_or(u64::MAX).to_le_bytes());
            hash.update(bytes);
        }
        Fingerprint(hash.finalize().into())
    }
}

fn read(disk: &dyn Disk, path: &Path) -> Result<Vec<u8>, String> {
    match read_file(disk, path, FILE_BYTES_MAX + 1) {
        Ok(bytes) if bytes.len() as u64 > FILE_BYTES_MAX => Err(format!("more than {FILE_BYTES_MAX} bytes")),
        Ok(bytes) => Ok(bytes),
        Err(error) => Err(error.to_string()),
    }
}
