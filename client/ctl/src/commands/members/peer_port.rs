//! The connection to the peer port of an empty member. That has no users, so the caller needs what a member needs.

use std::path::PathBuf;

use clap::Args;
use holdfast_client::{Client, Error, Options};

use crate::failure::Failure;
use crate::session::Session;

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct PeerPortArgs {
    /// CA of the members' peer certificates [default: --cacert]
    #[arg(long, env = "HOLDFASTCTL_PEER_CACERT", value_name = "FILE")]
    peer_cacert: Option<PathBuf>,
    /// A member's peer certificate [default: --cert]
    #[arg(long, env = "HOLDFASTCTL_PEER_CERT", value_name = "FILE", requires = "peer_key")]
    peer_cert: Option<PathBuf>,
    /// Its private key [default: --key]
    #[arg(long, env = "HOLDFASTCTL_PEER_KEY", value_name = "FILE", requires = "peer_cert")]
    peer_key: Option<PathBuf>,
}

impl PeerPortArgs {
    pub(super) fn client(&self, session: &Session, url: &str) -> Result<Client, Failure> {
        let mut tls = session.options.tls.clone().unwrap_or_default();
        if let Some(cacert) = &self.peer_cacert {
            tls = tls.ca_file(cacert);
        }
        if let Some((cert, key)) = self.peer_cert.as_ref().zip(self.peer_key.as_ref()) {
            tls = tls.identity_files(cert, key);
        }
        let tls = url.starts_with("https:").then_some(tls);
        Ok(Client::connect([url], Options { tls, login: None, ..session.options.clone() })?)
    }
}

pub(super) fn unreachable(url: &str, error: &Error) -> String {
    let tls = if url.starts_with("https:") { ", with --peer-cacert, --peer-cert and --peer-key" } else { "" };
    format!("peer port {url}: {}; run this on a member's machine{tls}", error.message())
}
