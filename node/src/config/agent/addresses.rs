//! The agent's endpoints and its own URLs.

use std::net::IpAddr;

use holdfast_proto::text::{Transport, parse_endpoint};

use crate::config::ConfigError;
use crate::config::flags::AddressFlags;
use crate::config::resolve::Addresses;
use crate::config::tls::conflict;
use crate::config::urls;
use crate::config::values::{InvalidValue, expected, split_list};

const ENDPOINTS: &str = "URLs like https://n1.example:2379, separated by commas";

pub(super) fn endpoints(text: &str) -> Result<Vec<String>, InvalidValue> {
    let parse = |url| parse_endpoint(url).or_else(|why| expected(format!("{ENDPOINTS}; {why}")));
    let parsed = split_list(text).map(|url| Ok(parse(url)?.to_string())).collect::<Result<Vec<_>, InvalidValue>>()?;
    if parsed.is_empty() { expected(ENDPOINTS) } else { Ok(parsed) }
}

pub(super) fn own(flags: &AddressFlags) -> Result<Addresses, ConfigError> {
    let listen_client = flags.listen_client_urls.clone();
    let listen_metrics = flags.listen_metrics_urls.clone().unwrap_or_default();
    if let Some(twice) = listen_metrics.iter().find(|url| listen_client.contains(url)) {
        return conflict(format!("URL used twice: {twice}; give clients and metrics their own ports"));
    }
    let advertised = flags.advertise_client_urls.clone().or_else(|| urls::default_advertised(&listen_client));
    let Some(advertise_client) = advertised else {
        return conflict(format!(
            "--advertise-client-urls missing: --listen-client-urls is {}, which clients cannot reach",
            listen_client.join(",")
        ));
    };
    Ok(Addresses { listen_client, listen_metrics, advertise_client, ..Addresses::default() })
}

/// Finds what shows without a name server. The running agent rejects the calls of any other loop.
pub(super) fn reject_own_endpoint(endpoints: &[String], own: &Addresses) -> Result<(), ConfigError> {
    let is_own = |endpoint: &&String| own.listen_client.iter().any(|url| reaches(endpoint, url));
    match endpoints.iter().find(is_own) {
        Some(endpoint) => conflict(format!(
            "--endpoints names this agent: {endpoint}; list only members, or change --listen-client-urls"
        )),
        None => Ok(()),
    }
}

fn reaches(endpoint: &str, listen_url: &str) -> bool {
    let [called, listening] = [endpoint, listen_url].map(|url| parse_endpoint(url).ok().map(|it| it.transport));
    match (called, listening) {
        (Some(Transport::Tcp { host: called, port }), Some(Transport::Tcp { host: listening, port: own_port })) => {
            let listening = addresses_of(&listening);
            let accepts =
                |ip: &IpAddr| listening.iter().any(|own| own == ip || own.is_unspecified() && ip.is_loopback());
            port == own_port && addresses_of(&called).iter().any(accepts)
        }
        (called, listening) => called == listening,
    }
}

/// None for a name other than `localhost`.
fn addresses_of(host: &str) -> Vec<IpAddr> {
    let hosts = if host == "localhost" { vec!["127.0.0.1", "::1"] } else { vec![host] };
    hosts.into_iter().filter_map(|host| host.parse().ok()).collect()
}
