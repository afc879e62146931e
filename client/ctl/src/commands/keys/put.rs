//! `put`. Transactions use the same arguments.

use std::ffi::OsString;
use std::io::Read;
use std::time::Duration;

use clap::Args;
use holdfast_client::proto::etcdserverpb::PutResponse;
use holdfast_client::{Op, Put};
use holdfast_proto::text::parse_seconds_or_duration;

use super::condition::ConditionArgs;
use crate::failure::{Failure, warn};
use crate::flags::values::{bytes, lease_id};
use crate::output::go;
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    key: OsString,
    /// [default: standard input]
    value: Option<OsString>,
    /// Lease to attach the key to, in hexadecimal
    #[arg(long)]
    lease: Option<String>,
    /// Let the key expire after this time, such as 30s or 7d, by a new lease of its own
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl, conflicts_with_all = ["lease", "ignore_lease"])]
    ttl: Option<Duration>,
    /// Show the previous key-value pair
    #[arg(long)]
    prev_kv: bool,
    /// Keep the value, change only the lease
    #[arg(long)]
    ignore_value: bool,
    /// Keep the lease
    #[arg(long)]
    ignore_lease: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PutCommand {
    #[command(flatten)]
    put: PutArgs,
    #[command(flatten)]
    conditions: ConditionArgs,
}

pub(crate) async fn put(
    session: &Session,
    PutCommand { put: mut args, conditions }: PutCommand,
) -> Result<(), Failure> {
    if args.value.is_none() && !args.ignore_value {
        let mut typed = Vec::new();
        std::io::stdin().read_to_end(&mut typed).map_err(|error| Failure::file("cannot read the value", &error))?;
        args.value = Some(std::os::unix::ffi::OsStringExt::from_vec(typed));
    }
    let ttl = args.ttl;
    if conditions.is_empty() && ttl.is_none() {
        return session.printer.show(&put_without_ttl(args)?.with(&session.client).await?);
    }
    session.printer.reject_table()?;
    let answer = match ttl.filter(|_| conditions.is_empty()) {
        // Outside a transaction, it works with etcd too.
        Some(ttl) => put_without_ttl(args)?.with(&session.client).ttl(ttl).await?,
        None => {
            let key = bytes(args.key.clone());
            conditions.execute(&session.client, &key, put_of(args)?).await?.first_put().into()
        }
    };
    let Some(ttl) = ttl else { return session.printer.show(&answer.put) };
    if Duration::from_secs(answer.ttl_s.unsigned_abs()) > ttl {
        let reason = "a lease has whole seconds, and the cluster has a minimum";
        warn(&format!("Note: the TTL is {}s, not {}: {reason}", answer.ttl_s, go::duration(ttl)));
    }
    session.printer.show(&PutResponse { lease: answer.lease, ttl: answer.ttl_s, ..answer.put })
}

/// A number without a unit is seconds, as in `lease grant` and `lock --ttl`.
fn parse_ttl(text: &str) -> Result<Duration, String> {
    match parse_seconds_or_duration(text)? {
        Duration::ZERO => Err("TTL is zero; omit --ttl for a key that does not expire".to_owned()),
        ttl => Ok(ttl),
    }
}

/// An operation of a transaction.
pub(crate) fn put_of(args: PutArgs) -> Result<Op, Failure> {
    let ttl = args.ttl;
    let put = put_without_ttl(args)?;
    Ok(match ttl {
        Some(ttl) => put.ttl(ttl).into(),
        None => put.into(),
    })
}

fn put_without_ttl(args: PutArgs) -> Result<Put, Failure> {
    if args.ignore_value && args.value.is_some() {
        return Err(Failure::args("put command needs only 1 argument when 'ignore-value' is set; leave the value out"));
    }
    if args.value.is_none() && !args.ignore_value {
        return Err(Failure::args("put command needs a key and a value"));
    }
    let mut put = Put::new(bytes(args.key), args.value.map(bytes).unwrap_or_default());
    if let Some(lease) = args.lease {
        put = put.lease(lease_id(&lease)?);
    }
    if args.prev_kv {
        put = put.prev_kv();
    }
    if args.ignore_value {
        put = put.ignore_value();
    }
    if args.ignore_lease {
        put = put.ignore_lease();
    }
    Ok(put)
}
