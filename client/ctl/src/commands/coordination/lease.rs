//! `lease`: grant, revoke, timetolive, list, keep-alive.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Subcommand;
use holdfast_client::proto::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse,
};
use holdfast_client::{AttachedKeys, Error};

use super::lease_list::lease_list;
use crate::failure::Failure;
use crate::flags::values::{ConsistencyArgs, lease_id, ttl_s};
use crate::output::{self, ByteStyle, Json, Object, Simple, Table, Tabular, to_json};
use crate::session::Session;
use crate::text::printable;

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Grants a lease
    Grant {
        /// In seconds, or a duration such as 90m or 7d
        #[arg(value_parser = ttl_s)]
        ttl: i64,
    },
    /// Revokes a lease and deletes its keys
    Revoke { id: String },
    /// Shows the remaining TTL of a lease
    Timetolive {
        id: String,
        /// List its keys
        #[arg(long)]
        keys: bool,
    },
    /// Lists leases with their remaining times, owners and first keys
    List(ConsistencyArgs),
    /// Keeps a lease alive until interrupted
    KeepAlive {
        id: String,
        /// Renew once and exit
        #[arg(long)]
        once: bool,
    },
}

pub(crate) async fn lease(session: &Session, command: LeaseCommand) -> Result<(), Failure> {
    let client = &session.client;
    match command {
        LeaseCommand::Grant { ttl } => session.printer.show(&client.lease_grant(ttl).await?),
        LeaseCommand::Revoke { id } => {
            let id = lease_id(&id)?;
            let answer = client.lease_revoke(id).await?;
            session.printer.show(&Revoked { id, answer })
        }
        LeaseCommand::Timetolive { id, keys } => {
            let keys = if keys { AttachedKeys::List } else { AttachedKeys::Skip };
            let answer = client.lease_time_to_live(lease_id(&id)?, keys).await?;
            session.printer.show(&TimeToLive { answer, keys })
        }
        LeaseCommand::List(consistency) => lease_list(session, &consistency).await,
        LeaseCommand::KeepAlive { id, once: true } => {
            session.printer.show(&client.lease_keep_alive_once(lease_id(&id)?).await?)
        }
        LeaseCommand::KeepAlive { id, once: false } => keep_alive(session, lease_id(&id)?).await,
    }
}

async fn keep_alive(session: &Session, id: i64) -> Result<(), Failure> {
    let expired = || output::line(&format!("lease {id:016x} expired or revoked."));
    let mut keeper = match session.client.lease_keep_alive(id).await {
        Ok(keeper) => keeper,
        Err(Error::LeaseGone { .. }) => return expired(),
        Err(error) => return Err(error.into()),
    };
    loop {
        match keeper.renewed().await {
            Ok(answer) => session.printer.show(&answer)?,
            Err(Error::LeaseGone { .. }) => return expired(),
            Err(error) => return Err(error.into()),
        }
    }
}

struct Revoked {
    id: i64,
    answer: LeaseRevokeResponse,
}

struct TimeToLive {
    answer: LeaseTimeToLiveResponse,
    keys: AttachedKeys,
}

impl Simple for LeaseGrantResponse {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        format!("lease {:016x} granted with TTL({}s)\n", self.id, self.ttl).into_bytes()
    }
}

impl Tabular for LeaseGrantResponse {}

impl Simple for Revoked {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        format!("lease {:016x} revoked\n", self.id).into_bytes()
    }
}

impl Tabular for Revoked {}

impl Simple for TimeToLive {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let lease = &self.answer;
        if lease.granted_ttl == 0 && lease.ttl == -1 {
            return format!("lease {:016x} already expired\n", lease.id).into_bytes();
        }
        let (granted, left) = (lease.granted_ttl, lease.ttl);
        let mut out = format!("lease {:016x} granted with TTL({granted}s), remaining({left}s)", lease.id).into_bytes();
        if self.keys == AttachedKeys::List {
            let keys: Vec<Vec<u8>> = lease.keys.iter().map(|key| bytes.show(key)).collect();
            let keys = printable(&String::from_utf8_lossy(&keys.join(&b' ')));
            out.extend(format!(", attached keys([{keys}])").into_bytes());
        }
        out.push(b'\n');
        out
    }
}

impl Tabular for TimeToLive {}

impl Simple for LeaseLeasesResponse {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let mut out = format!("found {} leases\n", self.leases.len());
        for lease in &self.leases {
            let _ = writeln!(out, "{:016x}", lease.id);
        }
        out.into_bytes()
    }
}

impl Tabular for LeaseLeasesResponse {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        Some(vec![Table::new(&["LEASE"], self.leases.iter().map(|lease| vec![format!("{:016x}", lease.id)]))])
    }
}

impl Simple for LeaseKeepAliveResponse {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        format!("lease {:016x} keepalived with TTL({})\n", self.id, self.ttl).into_bytes()
    }
}

impl Tabular for LeaseKeepAliveResponse {}

to_json!(
    LeaseGrantResponse: lease => Object::default()
        .header_inline(lease.header.as_ref())
        .always("ID", lease.id)
        .always("TTL", lease.ttl)
        .always("Error", &lease.error),

    Revoked: revoked => Object::default().message("header", revoked.answer.header.as_ref()),

    TimeToLive: lease => Object::default()
        .header_inline(lease.answer.header.as_ref())
        .always("id", lease.answer.id)
        .always("ttl", lease.answer.ttl)
        .always("granted-ttl", lease.answer.granted_ttl)
        .always("keys", match lease.answer.keys.as_slice() {
            [] => Json::Null,
            keys => Json::List(keys.iter().map(|key| BASE64.encode(key).into()).collect()),
        }),

    LeaseLeasesResponse: leases => Object::default()
        .header_inline(leases.header.as_ref())
        .always("leases", leases.leases.iter().map(|lease| Object::default().always("id", lease.id).into())
            .collect::<Vec<Json>>()),

    LeaseKeepAliveResponse: lease => Object::default()
        .header_inline(lease.header.as_ref())
        .always("ID", lease.id)
        .always("TTL", lease.ttl),
);
