//! Forwards one direction of a connection, delayed according to the rule.

use std::collections::VecDeque;
use std::time::Duration;

use holdfast_base::rt::TestRng;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::rule::{LinkMode, Rule};

const PIECE_BYTES_MAX: usize = 64 * 1024;
/// Beyond this nothing is read, so that the sender blocks.
const QUEUED_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct Broken;

struct Piece {
    due: Instant,
    bytes: Vec<u8>,
}

/// Runs until the sender closes its direction, which is passed on.
pub(super) async fn run(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut rule: watch::Receiver<Rule>,
    mut rng: TestRng,
) -> Result<(), Broken> {
    let mut buffer = vec![0; PIECE_BYTES_MAX];
    let mut queue: VecDeque<Piece> = VecDeque::new();
    let mut queued_bytes = 0;
    let mut last_due = Instant::now();
    let mut has_ended = false;
    loop {
        let now = *rule.borrow_and_update();
        let is_open = now.mode == LinkMode::Open;
        if has_ended && queue.is_empty() && is_open {
            return to.shutdown().await.map_err(|_| Broken);
        }
        let front = queue.front().map(|piece| piece.due);
        tokio::select! {
            biased;
            changed = rule.changed() => changed.map_err(|_| Broken)?,
            () = until(front), if is_open && front.is_some() => {
                let Some(piece) = queue.pop_front() else { continue };
                queued_bytes -= piece.bytes.len();
                to.write_all(&piece.bytes).await.map_err(|_| Broken)?;
            }
            read = from.read(&mut buffer), if is_open && !has_ended && queued_bytes < QUEUED_BYTES_MAX => {
                let length = read.map_err(|_| Broken)?;
                if length == 0 {
                    has_ended = true;
                } else if queue.is_empty() && now.has_no_faults() {
                    to.write_all(&buffer[..length]).await.map_err(|_| Broken)?;
                } else {
                    // With limited bandwidth a piece starts after the previous one; with latency alone they overlap.
                    let takes = now.transfer_time(length, &mut rng);
                    let begins = if now.bytes_per_s.is_some() { last_due.max(Instant::now()) } else { Instant::now() };
                    last_due = last_due.max(begins + takes);
                    queue.push_back(Piece { due: last_due, bytes: buffer[..length].to_vec() });
                    queued_bytes += length;
                }
            }
        }
    }
}

async fn until(due: Option<Instant>) {
    match due {
        Some(due) if due > Instant::now() => sleep_until(due).await,
        Some(_) => {}
        None => tokio::time::sleep(Duration::from_secs(3600)).await,
    }
}
