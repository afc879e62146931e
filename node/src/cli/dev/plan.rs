//! The options of `holdfast dev`, and the command line of each member that follows from them.

use std::path::{Path, PathBuf};

use clap::{Args, value_parser};

use super::ports::{MEMBERS_MAX, MemberPorts, loopback, member_name};

pub const ARCHIVE_DIR: &str = "archive";
const ZONES: [&str; 3] = ["zone-a", "zone-b", "zone-c"];
/// Flags of `serve` that differ between the members, or that list them.
const RESERVED_FLAGS: [&str; 7] =
    ["name", "data-dir", "wal-dir", "listen-client-urls", "listen-peer-urls", "initial-cluster", "join"];

#[derive(Args)]
pub struct DevOptions {
    /// Directory for the data of the members and their archive; existing data is used again
    #[arg(long, value_name = "DIR", default_value = "holdfast-dev")]
    pub data_dir: PathBuf,

    /// Number of members, 1 to 7; they are spread over three zones
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = value_parser!(u16).range(1..=i64::from(MEMBERS_MAX)))]
    pub members: u16,

    /// Client port of the first member; each further one is 10000 higher, peer ports one higher. 0 takes free ports,
    /// or those of the existing data
    #[arg(long, value_name = "PORT", default_value_t = 2379)]
    pub client_port: u16,

    /// Log level of the members: debug, info, warn or error
    #[arg(long, value_name = "LEVEL", default_value = "error")]
    pub log_level: String,

    /// Print endpoints and process ids as one line of JSON when all members are ready, and all else to standard error
    #[arg(long)]
    pub json: bool,

    /// Let new members wait for `holdfastctl init`; --json then only waits until they listen
    #[arg(long)]
    pub wait_for_init: bool,

    /// Further flags of `holdfast serve`, for all members
    #[arg(last = true, value_name = "FLAG", value_parser = parse_serve_flag)]
    pub serve_flags: Vec<String>,
}

fn flag_name(word: &str) -> Option<&str> {
    word.strip_prefix("--")?.split('=').next()
}

fn parse_serve_flag(word: &str) -> Result<String, &'static str> {
    if flag_name(word).is_some_and(|name| RESERVED_FLAGS.contains(&name)) {
        return Err("`holdfast dev` chooses this setting for each member");
    }
    Ok(word.to_owned())
}

pub struct MemberPlan {
    pub name: String,
    pub zone: &'static str,
    pub client_port: u16,
    pub client_url: String,
    pub peer_url: String,
    /// Those of `holdfast serve`.
    pub arguments: Vec<String>,
}

/// `data_dir` is absolute, so that a member can be started again from any directory.
pub fn plans(options: &DevOptions, data_dir: &Path, ports: &[MemberPorts]) -> Vec<MemberPlan> {
    let has_tls = options.serve_flags.iter().any(|word| flag_name(word) == Some("cert-file"));
    let client_scheme = if has_tls { "https" } else { "http" };
    let peer_urls: Vec<String> = ports.iter().map(|ports| format!("http://{}", loopback(ports.peer))).collect();
    let bootstrap = if options.wait_for_init {
        ("join", peer_urls.join(","))
    } else {
        let members = peer_urls.iter().enumerate().map(|(index, url)| format!("{}={url}", member_name(index)));
        ("initial-cluster", members.collect::<Vec<_>>().join(","))
    };
    let plan = |index: usize| {
        let name = member_name(index);
        let zone = ZONES[index % ZONES.len()];
        let client_port = ports[index].client;
        let client_url = format!("{client_scheme}://{}", loopback(client_port));
        let peer_url = peer_urls[index].clone();
        let flags = [
            ("name", name.clone()),
            ("zone", zone.to_owned()),
            ("data-dir", data_dir.join(&name).display().to_string()),
            ("listen-client-urls", client_url.clone()),
            ("listen-peer-urls", peer_url.clone()),
            bootstrap.clone(),
            ("initial-cluster-token", "holdfast-dev".to_owned()),
            ("archive-url", data_dir.join(ARCHIVE_DIR).display().to_string()),
            ("allow-gameday", "true".to_owned()),
            ("log-format", "console".to_owned()),
            ("log-level", options.log_level.clone()),
        ];
        let mut arguments: Vec<String> = flags.iter().map(|(flag, value)| format!("--{flag}={value}")).collect();
        // The last of two equal flags applies.
        arguments.extend_from_slice(&options.serve_flags);
        MemberPlan { name, zone, client_port, client_url, peer_url, arguments }
    };
    (0..ports.len()).map(plan).collect()
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;
    use holdfast_node::config::{CompatMode, Sources};

    use super::*;
    use crate::cli::dev::ports;

    fn plans_of(line: &str) -> Vec<MemberPlan> {
        let options = DevOptions::from_arg_matches(&crate::cli::dev::command().get_matches_from(line.split(' ')));
        let options = options.unwrap();
        plans(&options, Path::new("/tmp/dev"), &ports::requested(options.members, options.client_port).unwrap())
    }

    #[test]
    fn members_share_the_initial_cluster() {
        let plans = plans_of("dev");
        let urls: Vec<&str> = plans.iter().map(|plan| plan.client_url.as_str()).collect();
        assert_eq!(urls, ["http://127.0.0.1:2379", "http://127.0.0.1:12379", "http://127.0.0.1:22379"]);
        let cluster = "--initial-cluster=n1=http://127.0.0.1:2380,n2=http://127.0.0.1:12380,n3=http://127.0.0.1:22380";
        assert!(plans.iter().all(|plan| plan.arguments.iter().any(|argument| argument == cluster)));
        assert!(plans[1].arguments.contains(&"--data-dir=/tmp/dev/n2".to_owned()));
        assert!(crate::cli::dev::restart_advice(&plans[1]).contains("--zone=zone-b"));
    }

    #[test]
    fn command_for_a_restart_is_quoted() {
        let advice = crate::cli::dev::restart_advice(&plans_of("dev -- --zone=$(id)")[0]);
        assert!(advice.contains(" --zone='$(id)'"), "{advice}");
    }

    #[test]
    fn certificate_makes_the_client_urls_https() {
        assert_eq!(plans_of("dev -- --cert-file a.pem")[0].client_url, "https://127.0.0.1:2379");
    }

    /// `serve` must accept the arguments that `dev` passes.
    #[test]
    fn serve_accepts_the_generated_arguments() {
        let lines = ["dev", "dev --members 7", "dev --members 1 --wait-for-init -- --log-format json"];
        for plan in lines.into_iter().flat_map(plans_of) {
            let line = ["holdfast".to_owned(), "serve".to_owned()].into_iter().chain(plan.arguments);
            let matches = crate::cli::command().try_get_matches_from(line).unwrap();
            let (_, matches) = matches.subcommand().unwrap();
            let flags = crate::cli::flags_of(matches, CompatMode::Holdfast.settings());
            let sources = Sources::gather(CompatMode::Holdfast, &flags, &[].into(), None);
            let config = holdfast_node::config::resolve(&sources.unwrap(), |_| false).unwrap();
            assert_eq!(config.settings.name, plan.name);
            assert_eq!(config.settings.zone, plan.zone);
        }
    }
}
