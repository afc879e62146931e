//! `defrag`: returns free space of members to the file system.

use holdfast_admin::prelude::*;
use holdfast_client::Reason;

use crate::failure::{Failure, warn};
use crate::output;
use crate::session::Session;
use crate::session::endpoints::{ClusterArgs, Endpoints, NO_CLIENT_URL};

pub(crate) async fn defrag(session: &Session, args: ClusterArgs) -> Result<(), Failure> {
    let endpoints = Endpoints::select(session, &args).await?;
    let mut failed = Ok(());
    for member in &endpoints.silent {
        warn(&format!("Skipped {} ({NO_CLIENT_URL})", member.label));
    }
    // One after the other, so that only one member is slowed down at a time.
    for endpoint in endpoints.urls {
        match session.client.defragment(&endpoint).await {
            Ok(_) => output::line(&format!("Finished defragmenting etcd member[{endpoint}]"))?,
            Err(error) => {
                warn(&format!("Failed to defragment etcd member[{endpoint}] ({error})"));
                if error.reason() == Some(Reason::NoSpace) {
                    warn("Hint: defrag writes new files first; enlarge that disk, or remove other files from it");
                }
                failed = Err(Failure::error("defragmentation incomplete: some members failed"));
            }
        }
    }
    failed
}
