//! `alarm`, `defrag`, `move-leader`, `upgrade`.

use std::collections::BTreeMap;

use holdfast_client::proto::etcdserverpb::{AlarmResponse, AlarmType};

use crate::Session;
use crate::args::{AlarmCommand, ClusterArgs, MoveLeaderArgs};
use crate::endpoint::{Endpoints, NO_CLIENT_URL};
use crate::failure::{Failure, warn};
use crate::member::member_id;
use crate::output::{self, Alarms};

pub(crate) async fn alarm(session: &Session, command: AlarmCommand) -> Result<(), Failure> {
    let raised = session.client.alarms().await?;
    let shown = match command {
        AlarmCommand::List => raised,
        AlarmCommand::Disarm => {
            let mut disarmed = AlarmResponse::default();
            for one in raised.alarms {
                let alarm = AlarmType::try_from(one.alarm).unwrap_or_default();
                disarmed.alarms.extend(session.client.alarm_disarm(one.member_id, alarm).await?.alarms);
            }
            disarmed
        }
    };
    let names = if shown.alarms.is_empty() { BTreeMap::new() } else { names(session).await };
    session.printer.show(&Alarms { answer: shown, names })
}

/// The members' names by ID. Empty if they are unavailable: alarms are shown anyway.
async fn names(session: &Session) -> BTreeMap<u64, String> {
    let list = session.client.member_list_serializable().await.unwrap_or_default();
    list.members.into_iter().map(|member| (member.id, member.name)).collect()
}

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
                if error.message().contains("database space exceeded") {
                    warn("Hint: defrag writes new files first; enlarge that disk, or remove other files from it");
                }
                failed = Err(Failure::error("defragmentation incomplete: some members failed"));
            }
        }
    }
    failed
}

pub(crate) async fn move_leader(session: &Session, args: MoveLeaderArgs) -> Result<(), Failure> {
    let target = member_id(&args.target)?;
    let before = session.client.find_leader().await.unwrap_or_default();
    session.client.move_leader(target).await?;
    // The line on stdout stays that of etcdctl.
    if before == target {
        warn(&format!("Note: {target:x} was the leader already"));
    }
    output::line(&format!("Leadership transferred from {before:x} to {target:x}"))
}
