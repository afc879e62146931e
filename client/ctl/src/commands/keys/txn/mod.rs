//! `txn`: reads a transaction from standard input, executes it and prints the results.

mod script;

use std::io::BufRead;

use clap::Args;

use self::script::{parse_compare, parse_operation};
use crate::failure::Failure;
use crate::output;
use crate::session::Session;

pub(crate) const HELP: &str = "\
Three blocks, each ended by an empty line: comparisons, what to do if all hold, what to do otherwise.

  mod(\"key1\") > \"0\"
  value(\"key2\") = \"old\"

  put key1 \"new value\"
  get key2

  del key1 --prefix

Comparisons: value, ver (version), c (create), m (mod), lease; with =, !=, < or >.";

#[derive(Debug, Args)]
pub(crate) struct TxnArgs {
    /// Prompt for the blocks
    #[arg(short, long)]
    interactive: bool,
}

pub(crate) async fn txn(session: &Session, args: TxnArgs) -> Result<(), Failure> {
    let mut lines = std::io::stdin().lock().lines();
    let mut block = |title: &str| -> Result<Vec<String>, Failure> {
        if args.interactive {
            output::line(title)?;
        }
        read_block(&mut lines)
    };
    let mut txn = session.client.txn();
    for line in block("compares:")? {
        txn = txn.when(parse_compare(&line).map_err(Failure::input)?);
    }
    for line in block("success requests (get, put, del):")? {
        txn = txn.then(parse_operation(&line)?);
    }
    for line in block("failure requests (get, put, del):")? {
        txn = txn.otherwise(parse_operation(&line)?);
    }
    let answer = txn.await?;
    session.printer.show(&answer)
}

/// Reads lines up to an empty one or the end of the input.
fn read_block(lines: &mut impl Iterator<Item = std::io::Result<String>>) -> Result<Vec<String>, Failure> {
    let mut block = Vec::new();
    for line in lines {
        let line = line.map_err(|error| Failure::file("cannot read the transaction", &error))?;
        let line = line.trim().to_owned();
        if line.is_empty() {
            break;
        }
        block.push(line);
    }
    Ok(block)
}
