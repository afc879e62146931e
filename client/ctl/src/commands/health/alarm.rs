//! `alarm`: list, disarm.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::Subcommand;
use holdfast_admin::prelude::*;
use holdfast_client::proto::etcdserverpb::{AlarmResponse, AlarmType};

use crate::failure::Failure;
use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, to_json};
use crate::session::Session;
use crate::text::printable;

#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum AlarmCommand {
    /// Lists the active alarms
    List,
    /// Disarms all alarms
    Disarm,
}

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

struct Alarms {
    answer: AlarmResponse,
    names: BTreeMap<u64, String>,
}

impl Alarms {
    fn name_of(&self, member: u64) -> &str {
        self.names.get(&member).map_or("", String::as_str)
    }
}

/// etcdctl's line, which has the member ID in decimal, followed by the name and the ID in hexadecimal, as other
/// commands print it.
impl Simple for Alarms {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let mut out = String::new();
        for one in &self.answer.alarms {
            let alarm = AlarmType::try_from(one.alarm).unwrap_or_default().as_str_name();
            let (id, name) = (one.member_id, printable(self.name_of(one.member_id)));
            let _ = writeln!(out, "memberID:{id} alarm:{alarm} name:{name} id:{id:x}");
        }
        out.into_bytes()
    }
}

impl Tabular for Alarms {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let rows = self.answer.alarms.iter().map(|one| {
            let alarm = AlarmType::try_from(one.alarm).unwrap_or_default();
            let (id, name) = (format!("{:x}", one.member_id), self.name_of(one.member_id).to_owned());
            vec![id, name, alarm.as_str_name().to_owned()]
        });
        Some(vec![Table::new(&["ID", "NAME", "ALARM"], rows)])
    }
}

to_json!(
    Alarms: alarms => alarms.answer.json(),

    AlarmResponse: answer => Object::default()
        .message("header", answer.header.as_ref())
        .unless_zero("alarms", answer.alarms.iter().map(|one| {
            Object::default().unless_zero("memberID", one.member_id).unless_zero("alarm", one.alarm).into()
        }).collect::<Vec<Json>>()),
);
