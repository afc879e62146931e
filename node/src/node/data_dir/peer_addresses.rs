//! Stores the last known IP addresses of the other members' host names, so that a member can restart while DNS is down.
//!
//! The file has the format of a hosts file: a name, then its addresses, one host per line. It only contains hints, so
//! invalid lines are ignored.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::{Disk, read_file_if_exists, replace_file};
use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;

use crate::net;
use crate::node::io::Io;

const FILE: &str = "PEER-ADDRESSES";
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Interval between checks for changes to save. Members may restart one after the other.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

type KnownAddresses = BTreeMap<String, Vec<IpAddr>>;

/// Loads the stored addresses into `resolver`, and saves changes until the node stops.
pub async fn run_saving(data_dir: &Path, io: &Io, resolver: &net::Resolver, mut stopping: rt::watch::Receiver<bool>) {
    let (disk, data_dir, resolver) = (Arc::clone(&io.disk), data_dir.to_owned(), resolver.clone());
    let mut saved = match load(&disk, &data_dir).await {
        Ok(known) => known,
        Err(error) => {
            tracing::warn!(
                %error,
                file = FILE,
                doc = "docs/runbooks/network.md#name-lookup-failed",
                "peer address load failed"
            );
            KnownAddresses::new()
        }
    };
    resolver.add_known(saved.clone());
    io.halt.supervise_job("peer-addresses", async move {
        while rt::timeout(SAVE_INTERVAL, stopping.changed()).await.is_err() {
            let known = resolver.known();
            if known == saved {
                continue;
            }
            let (disk, data_dir, text) = (Arc::clone(&disk), data_dir.clone(), encode(&known));
            match rt::spawn_blocking(move || write(disk.as_ref(), &data_dir, &text)).await.and_then(|written| written) {
                Ok(()) => saved = known,
                // Retried every second. A broken or full disk is reported elsewhere.
                Err(error) => tracing::debug!(%error, file = FILE, "peer address save failed"),
            }
        }
    });
}

async fn load(disk: &Arc<dyn Disk>, data_dir: &Path) -> io::Result<KnownAddresses> {
    let (disk, path) = (Arc::clone(disk), data_dir.join(FILE));
    rt::spawn_blocking(move || {
        let bytes = read_file_if_exists(disk.as_ref(), &path, FILE_BYTES_MAX)?;
        Ok(decode(&String::from_utf8_lossy(&bytes.unwrap_or_default())))
    })
    .await?
}

fn encode(known: &KnownAddresses) -> String {
    let mut text =
        "# Last known addresses of the other members, used while their names cannot be resolved.\n".to_owned();
    for (host, addresses) in known {
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        // Writing to a String cannot fail.
        let _written = writeln!(text, "{host} {}", addresses.join(" "));
    }
    text
}

fn decode(text: &str) -> KnownAddresses {
    let host_of = |line: &str| {
        let mut words = line.split_ascii_whitespace();
        let host = words.next().filter(|host| !host.starts_with('#'))?;
        let addresses: Vec<IpAddr> = words.map_while(|word| word.parse().ok()).collect();
        (!addresses.is_empty()).then(|| (host.to_owned(), addresses))
    };
    text.lines().filter_map(host_of).collect()
}

fn write(disk: &dyn Disk, data_dir: &Path, text: &str) -> io::Result<()> {
    replace_file(disk, &data_dir.join(FILE), |file| file.write_all_at(text.as_bytes(), 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip_and_corrupt_lines_are_skipped() {
        let known = KnownAddresses::from([
            ("n1.example".to_owned(), vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()]),
            ("n2.example".to_owned(), vec!["10.0.0.2".parse().unwrap()]),
        ]);
        let text = encode(&known);
        assert_eq!(decode(&text), known);
        let damaged = text.replace("10.0.0.2", "10.0.\u{fffd}");
        assert_eq!(decode(&damaged).keys().collect::<Vec<_>>(), ["n1.example"]);
    }
}
