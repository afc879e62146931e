//! `txn`: reads a transaction from standard input, executes it and prints the results.

mod script;

use std::io::{self, IsTerminal as _, Read as _};

use clap::Args;
use holdfast_proto::text::decode;

use self::script::{parse_compare, parse_operation};
use crate::failure::Failure;
use crate::output;
use crate::session::Session;

pub(crate) const HELP: &str = "\
Three blocks, each ended by one empty line: comparisons, what to do if all hold, what to do otherwise. A second empty
line is an empty block.

  mod(\"key1\") > \"0\"
  value(\"key2\") = \"old\"

  put key1 \"new value\"
  add key3 1
  get key2

  del key1 --prefix

Comparisons: value, ver (version), c (create), m (mod), lease; with =, !=, < or >.";

const PROMPTS: [&str; 3] = ["compares:", "success requests (get, put, del):", "failure requests (get, put, del):"];

#[derive(Debug, Args)]
pub(crate) struct TxnArgs {
    /// Prompt for the blocks
    #[arg(short, long)]
    interactive: bool,
}

pub(crate) async fn txn(session: &Session, args: TxnArgs) -> Result<(), Failure> {
    let text = read_input(&args)?;
    let [compares, successes, failures] = split_blocks(&text).map_err(Failure::input)?;
    let mut txn = session.client.txn();
    for line in compares {
        txn = txn.when(parse_compare(line).map_err(Failure::input)?);
    }
    for line in successes {
        txn = txn.then(parse_operation(line)?);
    }
    for line in failures {
        txn = txn.otherwise(parse_operation(line)?);
    }
    let answer = txn.await?;
    session.printer.show(&answer)
}

/// At a terminal, up to the third empty line. Otherwise all of it, so that no line is ignored.
fn read_input(args: &TxnArgs) -> Result<String, Failure> {
    let cannot_read = |error| Failure::file("cannot read the transaction", &error);
    let prompt = |title| if args.interactive { output::line(title) } else { Ok(()) };
    if !io::stdin().is_terminal() {
        PROMPTS.into_iter().try_for_each(prompt)?;
        let mut bytes = Vec::new();
        io::stdin().read_to_end(&mut bytes).map_err(cannot_read)?;
        return decode(&bytes).map_err(|problem| Failure::input(format!("cannot read the transaction: {problem}")));
    }
    let mut text = String::new();
    for title in PROMPTS {
        prompt(title)?;
        for line in io::stdin().lines() {
            let line = line.map_err(cannot_read)?;
            text += &format!("{line}\n");
            if line.trim().is_empty() {
                break;
            }
        }
    }
    Ok(text)
}

fn split_blocks(text: &str) -> Result<[Vec<&str>; 3], String> {
    const ADVICE: &str = "end each block with one empty line, because a second one is an empty block";
    let (mut blocks, mut ended) = (<[Vec<&str>; 3]>::default(), 0);
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        match blocks.get_mut(ended) {
            _ if line.is_empty() => ended += 1,
            Some(block) => block.push(line),
            None => return Err(format!("line {number} is after the third block; {ADVICE}")),
        }
    }
    match blocks.each_ref().map(Vec::is_empty) {
        [true, true, true] => Err("transaction empty; write it to standard input, as in `txn --help`".to_owned()),
        [true, true, false] => Err(format!("without a comparison, the third block never runs; {ADVICE}")),
        // Only the exact form shows that the second block is empty on purpose.
        [_, true, false] if ended != blocks.len() => {
            Err(format!("the requests would run only if a comparison fails; {ADVICE}"))
        }
        _ => Ok(blocks),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_empty_line_never_moves_requests_unnoticed() {
        assert_eq!(split_blocks("c\r\n \r\ns\r\n\r\nf\r\n\r\n\r\n"), Ok([vec!["c"], vec!["s"], vec!["f"]]));
        assert_eq!(split_blocks("\ns"), Ok([vec![], vec!["s"], vec![]]));
        assert_eq!(split_blocks("c\n\n\nf\n\n"), Ok([vec!["c"], vec![], vec!["f"]]));
        for (text, cause) in [
            ("c\n\n\ns\n\n\nf\n\n", "line 7 is after"),
            ("c\n\ns\n\n\nf\n", "line 6 is after"),
            ("c\n\n\ns\n", "only if a comparison fails"),
            ("c\n\n\ns\n\n\n", "only if a comparison fails"),
            ("\n\ns\n\n", "never runs"),
            ("", "empty"),
            ("\n\n\n", "empty"),
        ] {
            assert!(split_blocks(text).unwrap_err().contains(cause), "{text:?}");
        }
    }
}
