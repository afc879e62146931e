//! Finds what would stop a start, without starting: for `holdfast config check`, and for a running member's operator.

use std::sync::Arc;

use futures::FutureExt as _;
use holdfast_base::env::{Disk, ScratchDisk};
use holdfast_base::rt;
use holdfast_base::tls::NodeTls;
use holdfast_base::types::ServerCertSource;
use holdfast_proto::v1::SettingsResponse;
use holdfast_proto::v1::settings_response::Setting;

use super::Settings;
use crate::api::SettingsReport;
use crate::config::{Sources, configure_again};
use crate::node::listeners::self_signed_hosts;
use crate::node::startup::jwt_keys;

impl Settings {
    /// Reads the certificates and the keys of tokens as a start does. Writes nothing.
    pub async fn check_files(&self, disk: &Arc<dyn Disk>) -> Result<(), String> {
        let (scratch, mut tls) = (Arc::new(ScratchDisk::new(Arc::clone(disk))) as Arc<dyn Disk>, self.tls.clone());
        for port in [&mut tls.client, &mut tls.peer] {
            if port.server_certificate == ServerCertSource::SelfSigned {
                *port = Default::default();
            }
        }
        NodeTls::open(&tls, &self_signed_hosts(self), &self.data_dir, &scratch).await.map_err(|it| it.to_string())?;
        jwt_keys::read(&self.auth.tokens, disk).await.map(drop).map_err(|error| error.to_string())
    }

    pub(crate) fn report(&self, tls: &NodeTls, disk: &Arc<dyn Disk>) -> SettingsReport {
        let (sources, ports, disk) = (self.sources.clone(), tls.loaded(), Arc::clone(disk));
        Arc::new(move || {
            let (sources, ports, disk) = (sources.clone(), ports(), Arc::clone(&disk));
            async move {
                let settings = sources.as_ref().map(Sources::effective).unwrap_or_default();
                let (next, restart_error) = match check_restart(sources, &disk).await {
                    Ok(next) => (next, String::new()),
                    Err(error) => (Vec::new(), error),
                };
                let changed = next.into_iter().zip(&settings).filter(|(next, now)| next.value != now.value);
                let changed = changed.map(|(next, _)| next.name).collect();
                SettingsResponse { header: None, settings, restart_error, ports, changed }
            }
            .boxed()
        })
    }
}

/// Returns the settings that a restart would have.
async fn check_restart(sources: Option<Sources>, disk: &Arc<dyn Disk>) -> Result<Vec<Setting>, String> {
    let Some(sources) = sources else { return Ok(Vec::new()) };
    let configured = rt::spawn_blocking(move || configure_again(&sources)).await.map_err(|error| error.to_string())?;
    let settings = configured.map_err(|error| error.to_string())?.settings;
    settings.check_files(disk).await?;
    Ok(settings.sources.as_ref().map(Sources::effective).unwrap_or_default())
}
