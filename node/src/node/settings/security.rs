//! The checklist of SECURITY.md, for one member.

use std::sync::Arc;

use holdfast_base::env::Disk;
use holdfast_base::types::{ServerCertSource, has_tls, is_local};
use holdfast_store::auth::HASH_COST_DEFAULT;

use super::Settings;
use crate::api::{AuditSettings, SecurityChecks};
use crate::node::data_dir::directories::OTHER_USERS;

impl Settings {
    /// The checks that follow from the settings. The API adds those of the cluster's state.
    pub(crate) fn security_checks(&self, disk: &Arc<dyn Disk>) -> SecurityChecks {
        let (settings, disk) = (self.clone(), Arc::clone(disk));
        Arc::new(move || {
            let finding = |is_found: bool, text: &str| is_found.then(|| text.to_owned());
            let is_plain = settings.archive.as_ref().is_some_and(|archive| !archive.location.keys.is_any());
            let is_cheap = settings.auth.hash_cost < HASH_COST_DEFAULT;
            vec![
                ("client-tls", client_tls(&settings)),
                ("password-cost", finding(is_cheap, "--bcrypt-cost is below its default")),
                ("archive", finding(is_plain, "not encrypted; see docs/operate/encryption.md")),
                ("audit-log", finding(settings.audit == AuditSettings::Off, "off; set --audit-log-path")),
                ("files", open_files(&settings, &*disk)),
                ("gameday", finding(settings.allows_gameday, "faults can be injected; remove --allow-gameday")),
            ]
        })
    }
}

fn client_tls(settings: &Settings) -> Option<String> {
    if let Some(url) = settings.listen_client_urls.iter().find(|url| !has_tls(url) && !is_local(url)) {
        return Some(format!("{url} has no TLS; see docs/operate/tls.md"));
    }
    let is_self_signed = settings.tls.client.server_certificate == ServerCertSource::SelfSigned;
    is_self_signed.then(|| "clients cannot verify the certificate of --auto-tls; set --cert-file".to_owned())
}

/// A key may be readable by its group, as Kubernetes mounts it.
fn open_files(settings: &Settings, disk: &dyn Disk) -> Option<String> {
    const EVERYONE: u32 = 0o007;
    let tls_keys = [&settings.tls.client, &settings.tls.peer].into_iter().flat_map(|port| {
        let served = if let ServerCertSource::Files(pair) = &port.server_certificate { Some(pair) } else { None };
        served.into_iter().chain(&port.client_key_pair).map(|pair| &pair.key)
    });
    let access = &settings.store_access;
    let secrets = tls_keys.chain(&access.keys.file).chain(&access.options_file).map(|file| (file, EVERYONE));
    let paths = [(&settings.data_dir, OTHER_USERS), (&settings.wal_dir, OTHER_USERS)].into_iter().chain(secrets);
    let mut open = Vec::new();
    for (path, forbidden) in paths {
        match disk.permissions(path) {
            Ok(mode) => open.extend((mode & forbidden != 0).then(|| path.display().to_string())),
            Err(error) => return Some(format!("not checked: {}: {error}", path.display())),
        }
    }
    open.dedup();
    (!open.is_empty()).then(|| format!("other users have access; run chmod go= {}", open.join(" ")))
}
