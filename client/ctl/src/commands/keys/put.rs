//! `put`. Transactions use the same arguments.

use std::ffi::OsString;
use std::io::Read;

use clap::Args;
use holdfast_client::Put;

use crate::failure::Failure;
use crate::flags::values::{bytes, lease_id};
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    key: OsString,
    /// [default: standard input]
    value: Option<OsString>,
    /// Lease to attach the key to, in hexadecimal
    #[arg(long)]
    lease: Option<String>,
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

pub(crate) async fn put(session: &Session, mut args: PutArgs) -> Result<(), Failure> {
    if args.value.is_none() && !args.ignore_value {
        let mut typed = Vec::new();
        std::io::stdin().read_to_end(&mut typed).map_err(|error| Failure::file("cannot read the value", &error))?;
        args.value = Some(std::os::unix::ffi::OsStringExt::from_vec(typed));
    }
    let answer = put_of(args)?.with(&session.client).await?;
    session.printer.show(&answer)
}

pub(crate) fn put_of(args: PutArgs) -> Result<Put, Failure> {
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
