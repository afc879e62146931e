//! `init`: creates a cluster from empty members, unless they have one.
//!
//! The endpoints only name a peer URL. The request goes there, so `init` needs what a member needs to join, and the
//! member makes all checks (`node/bootstrap/init.rs`).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::peer::init_request::{Archive, Follow, Source};
use holdfast_client::proto::peer::init_response::{Created, Result as InitResult};
use holdfast_client::proto::peer::{EmptyMember, InitRequest, RestoredUsers};
use holdfast_client::proto::v1::RestoreTarget;
use holdfast_client::{Client, Code, Error};
use tokio::time::sleep;

use super::peer_port::{self, PeerPortArgs};
use super::wait::{Goal, wait_until};
use crate::failure::{Failure, warn};
use crate::flags::values::positive_duration;
use crate::input;
use crate::output::{ByteStyle, Object, Simple, Tabular, go, to_json};
use crate::session::Session;

pub(crate) const HELP: &str = "\
All members of --join must answer, and be empty. If they have a cluster, nothing is done. The exit code is then 0, so
`init` can run at every deployment; with a restore or --follow, only if --cluster-id names that cluster. It connects to
a peer port: run it on a member's machine.";

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Members of earlier versions would ignore root's password.
const ROOT_PASSWORD_FEATURE_LEVEL: u32 = 6;
const COPY_NOTE: &str = "Note: this is a copy, which does not stop the cluster of the backup; a replacement has the \
                         --archive-url of that cluster, or one of its peer URLs";
pub(super) const ROOT: &str = "root";

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum UsersChoice {
    Newest,
    Restored,
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct InitArgs {
    /// Begin with the state in this archive: the --archive-url of the old cluster
    #[arg(long, value_name = "URL", requires = "to", groups = ["source", "archive"])]
    pub(crate) restore_from: Option<String>,
    /// latest, revision N, or a time: 14:31 (today, local), 2025-06-30T14:31:05Z
    #[arg(long, value_name = "TARGET", num_args = 1..=3, requires = "restore_from")]
    pub(crate) to: Vec<String>,
    /// Create a secondary, which follows this archive: the --archive-url of the primary
    #[arg(long, value_name = "URL", groups = ["source", "archive"], conflicts_with = "keep_revisions")]
    pub(crate) follow: Option<String>,
    /// Stay this far behind the primary, so that the secondary can be promoted at a time before a mistake
    #[arg(long, value_name = "DURATION", requires = "follow", value_parser = positive_duration)]
    pub(crate) follow_delay: Option<Duration>,
    /// The old cluster or the primary, if the archive has several: its ID, or its timeline
    #[arg(long, value_name = "ID", requires = "archive")]
    pub(crate) timeline: Option<String>,
    /// Begin with this snapshot of Holdfast or etcd. The member that is first in the sorted --join reads it
    #[arg(long, value_name = "FILE", group = "source")]
    pub(crate) restore_snapshot: Option<PathBuf>,
    /// Keep revisions and history; only if the source took no write after the backup
    #[arg(long, requires = "source")]
    pub(crate) keep_revisions: bool,
    /// The users and passwords to take if those of the backup differ from the newest
    #[arg(long, value_name = "WHICH", requires = "source", conflicts_with = "follow")]
    pub(crate) users: Option<UsersChoice>,
    /// Accept a backup of a secondary, or one from before the cut-over of a migration
    #[arg(long, requires = "source", conflicts_with = "follow")]
    pub(crate) new_primary: bool,
    /// Begin with authentication on. Unless the source has it on, root gets the password of --user root
    #[arg(long)]
    pub(crate) enable_auth: bool,
    /// Go on in spite of earlier data, or replace a running cluster: the code in that error
    #[arg(long, value_name = "CODE", conflicts_with = "follow")]
    pub(crate) confirm_new_cluster: Option<String>,
    /// Create no cluster, and fail unless the members have this one
    #[arg(long, value_name = "ID", value_parser = parse_cluster_id)]
    pub(crate) cluster_id: Option<u64>,
    /// How long to wait for members that do not answer yet. A restore may take longer
    #[arg(long, default_value = "15s", value_parser = positive_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) peer_port: PeerPortArgs,
}

pub(super) fn parse_cluster_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|_| "expected a cluster ID in hexadecimal".to_owned())
}

impl InitArgs {
    /// `None` without `--enable-auth`.
    pub(super) fn root_password<'s>(&self, session: &'s Session) -> Result<Option<&'s str>, Failure> {
        match &session.options.login {
            _ if !self.enable_auth => Ok(None),
            Some(login) if login.user == ROOT && !login.password.is_empty() => {
                input::reject_file_marks(&login.password).map(|()| Some(login.password.as_str()))
            }
            _ => Err(Failure::args("--enable-auth needs --user root, with a password that is not empty")),
        }
    }

    fn request(&self, session: &Session) -> Result<InitRequest, Failure> {
        let timeline = self.timeline.clone().unwrap_or_default();
        let source = match (&self.restore_from, &self.follow, &self.restore_snapshot) {
            (Some(url), ..) => {
                let target = RestoreTarget::parse(&self.to.join(" "));
                let target = Some(target.map_err(|wrong| Failure::args(format!("--to: {wrong}")))?);
                Some(Source::Archive(Archive { url: absolute_if_path(url), timeline, target }))
            }
            (None, Some(url), _) => {
                let delay_ms = self.follow_delay.map_or(0, |delay| delay.as_millis() as u64);
                Some(Source::Follow(Follow { url: absolute_if_path(url), timeline, delay_ms }))
            }
            (None, None, Some(file)) => Some(Source::SnapshotFile(absolute_if_path(&file.to_string_lossy()))),
            (None, None, None) => None,
        };
        let users = match self.users {
            None => RestoredUsers::Unspecified,
            Some(UsersChoice::Newest) => RestoredUsers::Newest,
            Some(UsersChoice::Restored) => RestoredUsers::OfBackup,
        };
        Ok(InitRequest {
            source,
            keeps_revisions: self.keep_revisions,
            confirmation: self.confirm_new_cluster.clone().unwrap_or_default(),
            is_new_primary: self.new_primary,
            users: users.into(),
            root_password: self.root_password(session)?.unwrap_or_default().to_owned(),
        })
    }
}

/// The member has another working directory.
fn absolute_if_path(source: &str) -> String {
    let path = std::path::absolute(source).ok().filter(|_| !source.contains("://"));
    path.map_or_else(|| source.to_owned(), |path| path.to_string_lossy().into_owned())
}

pub(crate) struct Initialized {
    pub(crate) cluster_id: u64,
    /// Whether this call has created it.
    pub(crate) is_new: bool,
    /// What was restored; empty if nothing was.
    point: String,
    /// Whether a secondary was requested.
    is_secondary: bool,
}

pub(crate) async fn init(session: &Session, args: &InitArgs) -> Result<(), Failure> {
    session.printer.reject_table()?;
    let initialized = initialize(session, args).await?;
    if args.enable_auth
        && !initialized.is_new
        && !session.client.with_timeout(args.timeout).auth_status().await?.enabled
    {
        return Err(Failure::error(format!(
            "cluster {:x} exists already, and has authentication off; add root and run `holdfastctl auth enable`, see \
             docs/operate/users.md",
            initialized.cluster_id
        )));
    }
    session.printer.show(&initialized)?;
    // A restored cluster may need a login, and its members a long time to copy the state.
    let ready = async {
        // In silence at first, because members that have not joined yet still advise `init`.
        session.client.with_timeout(args.timeout).member_list().await?;
        wait_until(session, Goal::AllReady, args.timeout).await
    };
    if initialized.is_new && ready.await.is_err() {
        warn("Note: the cluster exists, but was not seen ready yet; run `holdfastctl wait --ready`");
    }
    Ok(())
}

/// Returns when the members have a cluster, which may not serve yet.
async fn initialize(session: &Session, args: &InitArgs) -> Result<Initialized, Failure> {
    let (mut deadline, mut printed) = (Instant::now() + args.timeout, String::new());
    let source = args.request(session)?.source;
    // Whether a cluster that exists is the one that the operator wants.
    let mut is_wanted = source.is_none() || args.cluster_id.is_some();
    loop {
        let obstacle = match try_initialize(session, args).await? {
            Attempt::Done(initialized) if initialized.is_new || is_wanted => return Ok(initialized),
            Attempt::Done(Initialized { cluster_id, .. }) => {
                return Err(Failure::error(format!(
                    "cluster {cluster_id:x} exists already, so nothing was restored or followed; empty all members \
                     first, or see docs/runbooks/recover.md; if it is the right one, add --cluster-id {cluster_id:x}"
                )));
            }
            Attempt::Obstacle(obstacle) => obstacle,
            Attempt::OutcomeUnknown(obstacle) => {
                is_wanted = true;
                obstacle
            }
            Attempt::ClusterMissing(wanted) => format!(
                "cluster {wanted:x} not found: the members that answer are empty; start those that have its data, or \
                 see docs/runbooks/recover.md"
            ),
            Attempt::OtherInitRuns(other) => {
                is_wanted |= other == source;
                deadline = Instant::now() + args.timeout;
                "another `init` is creating the cluster".to_owned()
            }
        };
        if Instant::now() >= deadline {
            return Err(Failure::error(format!("no cluster after {}: {obstacle}", go::duration(args.timeout))));
        }
        if obstacle != printed {
            warn(&format!("Waiting: {obstacle}"));
            printed = obstacle;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

pub(super) enum Attempt {
    Done(Initialized),
    Obstacle(String),
    /// The members that answer do not have the cluster of `--cluster-id`.
    ClusterMissing(u64),
    /// With its source.
    OtherInitRuns(Option<Source>),
    /// The request was sent. The next attempt shows whether it has created the cluster.
    OutcomeUnknown(String),
}

/// Fails only if another attempt cannot help.
pub(super) async fn try_initialize(session: &Session, args: &InitArgs) -> Result<Attempt, Failure> {
    let request = args.request(session)?;
    Ok(match (survey(session).await?, args.cluster_id) {
        (Found::Cluster(found), Some(wanted)) if found != wanted => {
            return Err(Failure::error(format!("cluster ID mismatch: the members have {found:x}, not {wanted:x}")));
        }
        (Found::Cluster(cluster_id), _) => Attempt::Done(Initialized {
            cluster_id,
            is_new: false,
            point: String::new(),
            is_secondary: args.follow.is_some(),
        }),
        (Found::Nothing(reason), _) => Attempt::Obstacle(reason),
        (Found::Empty(_), Some(wanted)) => Attempt::ClusterMissing(wanted),
        (Found::Empty(member), None) => create(session, args, &request, &member).await?,
    })
}

enum Found {
    Cluster(u64),
    Empty(Box<EmptyMember>),
    /// With the errors.
    Nothing(String),
}

/// What the endpoints have.
async fn survey(session: &Session) -> Result<Found, Failure> {
    let client = &session.client;
    let query = async |endpoint: &String| {
        Ok::<_, Error>(match client.empty_member(endpoint).await? {
            Some(member) if member.cluster_id == 0 => Found::Empty(Box::new(member)),
            Some(member) => Found::Cluster(member.cluster_id),
            None => Found::Cluster(client.status(endpoint).await?.header.unwrap_or_default().cluster_id),
        })
    };
    let (mut clusters, mut empty, mut errors) = (BTreeSet::new(), None, Vec::new());
    for (endpoint, found) in session.endpoints.iter().zip(join_all(session.endpoints.iter().map(query)).await) {
        match found {
            Ok(Found::Cluster(id)) => drop(clusters.insert(id)),
            Ok(found) => empty = empty.or(Some(found)),
            Err(error) => errors.push(format!("{endpoint}: {}", error.message())),
        }
    }
    match Vec::from_iter(clusters)[..] {
        [] => Ok(empty.unwrap_or_else(|| Found::Nothing(errors.join("; ")))),
        [id] => Ok(Found::Cluster(id)),
        [first, second, ..] => Err(Failure::error(format!(
            "cluster ID mismatch: the endpoints have {first:x} and {second:x}; were all members started with --join?"
        ))),
    }
}

/// Sends the request to `member`, and then to the one that it names.
async fn create(
    session: &Session,
    args: &InitArgs,
    request: &InitRequest,
    member: &EmptyMember,
) -> Result<Attempt, Failure> {
    let mut url = member.peer_urls.first().cloned().unwrap_or_default();
    for _ in 0..2 {
        let client = args.peer_port.client(session, &url)?;
        match client.empty_member(&url).await {
            Ok(Some(member)) if member.is_creating => {
                return Ok(Attempt::OtherInitRuns(member.creating.and_then(|other| other.source)));
            }
            Ok(Some(member)) if args.enable_auth && member.feature_level < ROOT_PASSWORD_FEATURE_LEVEL => {
                return Err(Failure::error(format!("{} is too old for --enable-auth; upgrade it", member.name)));
            }
            Ok(_) => {}
            Err(error) => return Ok(Attempt::Obstacle(peer_port::unreachable(&url, &error))),
        }
        let answer = tokio::select! {
            biased;
            answer = client.init(&url, request.clone()) => answer,
            never = show_progress(&client, &url) => never,
        };
        match answer.map(|answer| answer.result) {
            Ok(Some(InitResult::Created(Created { cluster_id, point, warnings, is_copy }))) => {
                warnings.iter().for_each(|warning| warn(&format!("WARNING: {warning}")));
                if is_copy {
                    warn(COPY_NOTE);
                }
                let is_secondary = args.follow.is_some();
                return Ok(Attempt::Done(Initialized { cluster_id, is_new: true, point, is_secondary }));
            }
            Ok(Some(InitResult::FirstMemberUrl(first))) => url = first,
            Ok(Some(InitResult::Obstacle(obstacle))) => return Ok(Attempt::Obstacle(obstacle)),
            Ok(None) => break,
            Err(error) if error.code() == Some(Code::FailedPrecondition) => {
                return Err(Failure::error(error.message().trim_start_matches("holdfast: ")));
            }
            Err(error) => return Ok(Attempt::OutcomeUnknown(format!("{url}: {}", error.message()))),
        }
    }
    Ok(Attempt::Obstacle("the members disagree on which of them creates the cluster".to_owned()))
}

async fn show_progress<T>(client: &Client, url: &str) -> T {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        if let Ok(Some(member)) = client.empty_member(url).await
            && member.is_creating
        {
            warn(&member.step);
        }
    }
}

impl Simple for Initialized {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let id = self.cluster_id;
        match (self.is_new, self.point.as_str()) {
            (false, _) if self.is_secondary => format!(
                "Cluster {id:x} exists already, and keeps its role, which `replication status` shows; only empty \
                 members become a secondary\n"
            ),
            (false, _) => format!("Cluster {id:x} exists already; nothing was created or restored\n"),
            (true, "") => format!("Cluster {id:x} created\n"),
            (true, point) if self.is_secondary => {
                format!("Cluster {id:x} created as a secondary, from {point}; `replication status` shows its lag\n")
            }
            (true, point) => format!("Cluster {id:x} created from {point}\n"),
        }
        .into_bytes()
    }
}

impl Tabular for Initialized {}

to_json!(
    Initialized: it => Object::default()
        .always("cluster_id", it.cluster_id)
        .always("is_new", it.is_new)
        .unless_zero("restored", &it.point),
);
