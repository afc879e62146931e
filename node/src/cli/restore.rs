//! `holdfast restore`: creates the data directories of a new cluster from an archive, or lists the archive.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command};
use holdfast_base::rt;
use holdfast_base::types::ByteSize;
use holdfast_node::archive::{Archive, ArchiveStore, KeySources, Progress, StoreLocation, Verified, check_url};
use holdfast_node::config::all_peer_urls_by_name;
use holdfast_node::node::first_state::{Backup, NewCluster};
use holdfast_node::node::io::Io;
use holdfast_proto::text::parse_past_time;
use holdfast_proto::v1::{ArchiveListing, RestoreTarget};

use super::new_cluster::{self, Destination, NewMember, Restored};
use super::snapshot::{text, value};
use super::{EXIT_OK, EXIT_START_FAILED, EXIT_USAGE, print};

/// Restored, but writes before the target may be missing.
const EXIT_INCOMPLETE: u8 = 10;
const PROBLEMS_SHOWN: usize = 10;

pub fn command() -> Command {
    Command::new("restore")
        .about("Create the data directories of a new cluster from an archive, at any revision or second")
        .after_help(
            "To bring back keys in a cluster that still runs, use `holdfastctl restore`.\n\nExit codes: 0 restored; 10 \
             restored to an earlier point, because the archive is damaged or ends there; 1 nothing restored.",
        )
        .args_override_self(true)
        .arg(value("from", "URL", "The --archive-url of the old cluster").required_unless_present("config-file"))
        .arg(value("options-file", "FILE", "Credentials and settings of the store, as --archive-options-file"))
        .arg(value("archive-key-file", "FILE", "A master key, if the archive is encrypted"))
        .arg(value("archive-kms-socket", "FILE", "The KMS plugin with a master key, if the archive is encrypted"))
        .arg(value("as-of", "TIME", "Read an S3 bucket with versions as it was at this time, before an attack"))
        .arg(value("timeline", "ID", "The cluster, if the archive has several; --list shows them"))
        .arg(
            Arg::new("list")
                .long("list")
                .action(ArgAction::SetTrue)
                .help("Only show what can be restored, also below URL"),
        )
        .arg(
            Arg::new("to")
                .long("to")
                .value_name("TARGET")
                .num_args(1..=3)
                .required_unless_present("list")
                .help("latest, revision N, or a time: 14:31 (today, local), 2025-06-30T14:31:05Z"),
        )
        .arg(value("data-dir", "DIR", "Directory to create; with --members, their parent [default: NAME.holdfast]"))
        .arg(
            value("members", "NAME=URL,...", "Create the directories of all members, from their peer URLs")
                .conflicts_with_all([
                    "config-file",
                    "name",
                    "wal-dir",
                    "initial-cluster",
                    "initial-advertise-peer-urls",
                ]),
        )
        .args(new_cluster::arguments())
}

pub fn run(matches: &ArgMatches) -> u8 {
    let fail = |code, error: &dyn std::fmt::Display| {
        print::error(&format!("holdfast: {error}"));
        code
    };
    let parse = |member: NewMember| Ok((location(matches, member.archive.clone())?, plan(matches, member)?));
    let (location, plan) = match NewMember::from_arguments(matches).and_then(parse) {
        Ok(parsed) => parsed,
        Err(wrong) => return fail(EXIT_USAGE, &wrong),
    };
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(EXIT_START_FAILED, &format!("runtime start failed: {error}")),
    };
    let io = Io::real();
    let store = io.open_archive(&location);
    let done = runtime.block_on(async {
        if plan.is_none()
            && let Some(code) = list_below(&io, &store, &location).await?
        {
            return Ok(code);
        }
        let at = text(matches, "as-of").map(|time| format!("as of {time}: ")).unwrap_or_default();
        let archives = archives(&store, &location.url, text(matches, "timeline")).await.map_err(|error| at + &error)?;
        let Some(plan) = plan else {
            let (listing, code) = list(&archives).await?;
            return Ok(print::output(&listing).max(code));
        };
        let [archive] = archives.as_slice() else {
            return Err(format!(
                "several clusters in {}; choose one with --timeline\n{}",
                location.url,
                list(&archives).await?.0
            ));
        };
        let started = rt::now();
        if location.as_of_unix_ms.is_some() {
            list_versions(&store, archive).await?;
        }
        let backup = Backup::archive(store.clone(), archive.clone(), plan.target).await.map_err(|it| it.to_string())?;
        let done = new_cluster::restore(matches, &io, backup, &plan.to).await?;
        let from = (!matches.contains_id("config-file")).then_some(&location);
        Ok(report(&plan, &done, from, rt::elapsed_since(started)))
    });
    done.unwrap_or_else(|error: String| fail(EXIT_START_FAILED, &error))
}

/// The flags override the archive of `--config-file`.
fn location(matches: &ArgMatches, configured: Option<StoreLocation>) -> Result<StoreLocation, String> {
    let url = text(matches, "from").or(configured.as_ref().map(|configured| configured.url.clone()));
    let url = url.ok_or("--from missing: the --config-file has no archive-url")?;
    let url = check_url(&url).map_err(|expected| format!("invalid --from: expected {expected}"))?;
    let configured = configured.unwrap_or_else(|| StoreLocation::new(&url));
    let path = |name| text(matches, name).map(PathBuf::from);
    let keys = KeySources { file: path("archive-key-file"), kms_socket: path("archive-kms-socket") };
    let as_of = text(matches, "as-of");
    if as_of.is_some() && !url.starts_with("s3://") {
        return Err("--as-of needs an s3:// bucket with versions".to_owned());
    }
    let as_of_unix_ms =
        as_of.as_deref().map(parse_past_time).transpose().map_err(|wrong| format!("--as-of: {wrong}"))?;
    Ok(StoreLocation {
        url,
        options_file: path("options-file").or(configured.options_file),
        keys: if keys.is_any() { keys } else { configured.keys },
        as_of_unix_ms,
    })
}

struct Plan {
    target: RestoreTarget,
    to: Destination,
}

/// `None` with `--list`.
fn plan(matches: &ArgMatches, member: NewMember) -> Result<Option<Plan>, String> {
    let Some(words) = matches.get_many::<String>("to").filter(|_| !matches.get_flag("list")) else { return Ok(None) };
    let target = RestoreTarget::parse(&words.map(String::as_str).collect::<Vec<_>>().join(" "));
    let target = target.map_err(|wrong| format!("--to: {wrong}"))?;
    let NewMember { name, data_dir, wal_dir, cluster, .. } = member;
    let default_dir = |name: &str| PathBuf::from(format!("{name}.holdfast"));
    let (members, data_dirs): (BTreeMap<_, _>, _) = match text(matches, "members") {
        Some(members) => {
            let members = all_peer_urls_by_name(&members).map_err(|wrong| format!("--members: {wrong}"))?;
            let dir = |name: &String| data_dir.as_ref().map_or_else(|| default_dir(name), |parent| parent.join(name));
            let data_dirs = members.keys().map(|name| (name.clone(), dir(name))).collect();
            (members, data_dirs)
        }
        None => {
            let dir = data_dir.unwrap_or_else(|| default_dir(&name));
            (cluster.members, vec![(name, dir)])
        }
    };
    Ok(Some(Plan { target, to: Destination { cluster: NewCluster { members, ..cluster }, data_dirs, wal_dir } }))
}

/// At least one.
async fn archives(store: &ArchiveStore, url: &str, wanted: Option<String>) -> Result<Vec<Archive>, String> {
    let all = Archive::timelines(store).await.map_err(|error| error.to_string())?;
    let chosen: Vec<_> =
        all.iter().filter(|name| wanted.as_ref().is_none_or(|wanted| Archive::has_name(name, wanted))).collect();
    match wanted {
        _ if all.is_empty() => Err(match url.rsplit_once('/').filter(|(_, name)| Archive::is_timeline(name)) {
            Some((parent, name)) => format!("{url} is a timeline; use --from {parent} --timeline {name}"),
            None => format!(
                "no archive in {url}; give the URL that the members had as --archive-url, or --list at the top of its \
                 bucket or volume"
            ),
        }),
        Some(wanted) if chosen.is_empty() => Err(format!("no timeline {wanted} in {url}: it has {}", all.join(", "))),
        _ => Ok(chosen.into_iter().map(|timeline| Archive::new(store, timeline).passing_unreadable()).collect()),
    }
}

/// A restore also checks the newest state of each timeline, with timeouts that suit a plain listing. So their versions
/// are listed here, with progress, and the store keeps the result.
async fn list_versions(store: &ArchiveStore, chosen: &Archive) -> Result<(), String> {
    let progress = Progress::default();
    let listing = async {
        chosen.catalog_for(Some(RestoreTarget::LATEST), &progress).await?;
        for timeline in Archive::timelines(store).await? {
            let archive = Archive::new(store, &timeline).passing_unreadable();
            // The checks report what they cannot read.
            let _unreadable = archive.catalog_for(Some(RestoreTarget::LATEST), &progress).await;
            let _unreadable = archive.last_sign_of_life().await;
        }
        progress.advance(0)
    };
    new_cluster::showing(&progress, listing).await?.map_err(|error| error.to_string())
}

/// Lists the archives below a URL that is none itself, and returns the exit code. `None` if there are none.
async fn list_below(io: &Io, store: &ArchiveStore, top: &StoreLocation) -> Result<Option<u8>, String> {
    if !Archive::timelines(store).await.map_err(|error| error.to_string())?.is_empty() {
        return Ok(None);
    }
    let mut code = None;
    for dir in Archive::search(store).await {
        let location = StoreLocation { url: format!("{}/{dir}", top.url), ..top.clone() };
        let (listing, found) = list(&archives(&io.open_archive(&location), &location.url, None).await?).await?;
        let found = print::output(&format!("--from {}\n{listing}", quoted(&location.url))).max(found);
        code = Some(code.map_or(found, |earlier| if earlier == found { found } else { EXIT_INCOMPLETE }));
    }
    Ok(code)
}

/// With the exit code.
async fn list(archives: &[Archive]) -> Result<(String, u8), String> {
    let (mut lines, mut is_restorable, mut is_damaged) = (Vec::new(), false, false);
    for archive in archives {
        let progress = Progress::default();
        let listing = archive.catalog_for(None, &progress);
        let catalog =
            if archive.is_earlier_state() { new_cluster::showing(&progress, listing).await? } else { listing.await };
        let catalog = catalog.map_err(|error| error.to_string())?;
        let ArchiveListing { timeline, bases, ranges, inspection, cluster } =
            archive.listing(&catalog, catalog.recorded_end).await.map_err(|error| error.to_string())?;
        let mut problems = Verified::of_listing(&catalog, catalog.recorded_end, None).problems;
        problems.extend(catalog.missing_log().map(str::to_owned));
        (is_restorable, is_damaged) = (is_restorable || !ranges.is_empty(), is_damaged || !problems.is_empty());
        let size = ByteSize(inspection.unwrap_or_default().bytes);
        lines.push(format!("timeline {timeline}: {} bases, {size}", bases.len()));
        lines.extend(cluster.map(|cluster| format!("  cluster {cluster}")));
        if ranges.is_empty() {
            lines.push("  NOTHING CAN BE RESTORED: there is no whole base".to_owned());
        }
        lines.extend(ranges.iter().map(|range| format!("  {range}")));
        lines.extend(problems.iter().take(PROBLEMS_SHOWN).map(|problem| format!("  DAMAGED: {problem}")));
    }
    let code = match (is_restorable, is_damaged) {
        (false, _) => EXIT_START_FAILED,
        (true, true) => EXIT_INCOMPLETE,
        (true, false) => EXIT_OK,
    };
    Ok((lines.join("\n"), code))
}

/// `from` is `None` if the members have a configuration file, and so need no flags.
fn report(
    plan: &Plan,
    Restored { cluster, summary: done, revisions }: &Restored,
    from: Option<&StoreLocation>,
    took: Duration,
) -> u8 {
    for problem in done.problems.iter().take(PROBLEMS_SHOWN) {
        print::error(&format!("holdfast: warning: archive damaged: {problem}"));
    }
    done.warnings.iter().for_each(|warning| print::error(&format!("holdfast: warning: {warning}")));
    let (size, seconds) = (ByteSize(done.downloaded_bytes), took.as_secs_f64());
    let mut lines = vec![format!("Restored {} ({size} in {seconds:.1} s).", done.point)];
    if done.is_incomplete {
        lines.push("THIS IS THE LAST PROVABLE POINT: later writes may be missing; see the warning.".to_owned());
    }
    lines.push(new_cluster::describe(*revisions).to_owned());
    lines.extend(plan.to.data_dirs.iter().map(|(name, dir)| format!("{name} of cluster {cluster}: {}", dir.display())));
    if plan.to.data_dirs.len() < plan.to.cluster.members.len() {
        // Not the restored revision, which would leave out later changes of users.
        lines.push(format!("Restore the other members with --to '{}'.", plan.target));
    }
    lines.extend(from.map(|from| start_commands(plan, from)).unwrap_or_default());
    match print::output(&lines.join("\n")) {
        EXIT_OK if done.is_incomplete => EXIT_INCOMPLETE,
        code => code,
    }
}

fn start_commands(plan: &Plan, from: &StoreLocation) -> Vec<String> {
    let mut lines = vec!["Start each member with its usual flags for clients and TLS, and these:".to_owned()];
    let files =
        [("options-file", &from.options_file), ("key-file", &from.keys.file), ("kms-socket", &from.keys.kms_socket)];
    let flag =
        |(name, file): &(_, &Option<PathBuf>)| Some(format!(" --archive-{name} {}", quoted(file.as_ref()?.display())));
    let options: String = files.iter().filter_map(flag).collect();
    // The bucket is as the attacker has left it.
    let url = if from.as_of_unix_ms.is_some() { "NEW_URL".to_owned() } else { quoted(&from.url) };
    for (name, dir) in &plan.to.data_dirs {
        let urls = plan.to.cluster.members[name].join(",");
        let listen = listen_urls(&plan.to.cluster.members[name]);
        lines.push(format!(
            "  holdfast serve --name {name} --data-dir {} --listen-peer-urls {listen} \
             --initial-advertise-peer-urls {urls} --archive-url {url}{options}",
            quoted(dir.display()),
        ));
    }
    lines
}

/// As one word of a shell.
fn quoted(word: impl ToString) -> String {
    let word = word.to_string();
    let is_plain = word.chars().all(|letter| letter.is_ascii_alphanumeric() || "/:._-=+,@".contains(letter));
    if is_plain { word } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// A member cannot listen on a host name.
fn listen_urls(advertised: &[String]) -> String {
    let listen =
        |url: &String| match url.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once(':')?))) {
            Some((scheme, (host, port)))
                if host != "localhost" && host.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_err() =>
            {
                format!("{scheme}://0.0.0.0:{port}")
            }
            _ => url.clone(),
        };
    advertised.iter().map(listen).collect::<Vec<_>>().join(",")
}
