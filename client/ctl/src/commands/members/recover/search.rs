//! Finds the member that has the plan of a recovery.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::recovery_status::{Done, Host, Status};
use holdfast_client::proto::v1::{RecoveryPlan, RecoveryRequest};
use holdfast_client::{Client, Code, Error};
use tokio::time::sleep;

use super::RecoverArgs;
use crate::commands::members::peer_port;
use crate::failure::{Failure, warn};
use crate::output::go;
use crate::session::Session;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// An empty member leads to a survivor, and that may know a better one.
const REFERRALS_MAX: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Member {
    /// With a client URL.
    Running(String),
    /// With a peer URL.
    Empty(String),
}

impl From<Host> for Member {
    fn from(host: Host) -> Self {
        if host.peer_url.is_empty() { Self::Running(host.client_url) } else { Self::Empty(host.peer_url) }
    }
}

pub(super) enum Found {
    Plan(RecoveryPlan),
    /// With its fingerprint.
    Running(u64),
    Done(Done),
}

pub(super) struct Search<'a> {
    pub(super) session: &'a Session,
    pub(super) args: &'a RecoverArgs,
    /// Kept, because a login without a leader takes seconds.
    pub(super) clients: RefCell<BTreeMap<Member, Client>>,
}

/// Whether another attempt cannot help.
fn is_final(error: &Error) -> bool {
    let codes = [Code::FailedPrecondition, Code::PermissionDenied, Code::InvalidArgument, Code::Unauthenticated];
    error.code().is_some_and(|code| codes.contains(&code))
}

fn failure(error: Error) -> Failure {
    match error.code() {
        Some(Code::FailedPrecondition) => Failure::error(error.message().trim_start_matches("holdfast: ")),
        _ => error.into(),
    }
}

impl Search<'_> {
    /// One for each member, because they may belong to different clusters.
    fn client(&self, member: &Member) -> Result<Client, Failure> {
        if let Some(client) = self.clients.borrow().get(member) {
            return Ok(client.clone());
        }
        let client = match member {
            Member::Running(url) => Client::connect([url], self.session.options.clone())?,
            Member::Empty(url) => self.args.peer_port.client(self.session, url)?,
        };
        self.clients.borrow_mut().insert(member.clone(), client.clone());
        Ok(client)
    }

    /// `None` if the member does not answer.
    pub(super) async fn execute(&self, member: &Member, fingerprint: u64) -> Result<Option<Status>, Failure> {
        let answer = match member {
            Member::Running(url) => self.client(member)?.execute_recovery(url, fingerprint).await,
            Member::Empty(url) => self.client(member)?.execute_recovery_of_empty(url, fingerprint).await,
        };
        match answer {
            Err(error) if is_final(&error) => Err(failure(error)),
            answer => Ok(answer.ok().and_then(|answer| answer.status)),
        }
    }

    async fn plan(&self, member: &Member, request: RecoveryRequest) -> Result<Status, Failure> {
        let (client, Member::Running(url) | Member::Empty(url)) = (self.client(member)?, member);
        // A short call first, because the long one would repeat a failed handshake until its timeout.
        let answer = match (client.empty_member(url).await, member) {
            (Err(error), _) => Err(error),
            (Ok(_), Member::Running(_)) => client.plan_recovery(url, request).await,
            (Ok(_), Member::Empty(_)) => client.plan_recovery_of_empty(url, request).await,
        };
        Ok(match (answer, member) {
            (Ok(answer), _) => answer.status.unwrap_or(Status::Obstacle(format!("{url}: unknown answer"))),
            (Err(error), _) if is_final(&error) => return Err(failure(error)),
            (Err(error), _) if error.code() == Some(Code::Unimplemented) => {
                Status::Obstacle(format!("{url} cannot recover: it is etcd, or runs an earlier version"))
            }
            (Err(error), Member::Empty(_)) => Status::Obstacle(peer_port::unreachable(url, &error)),
            (Err(error), Member::Running(_)) => Status::Obstacle(format!("{url}: {}", error.message())),
        })
    }

    /// The endpoints that run, one that is empty, and why the others do not answer.
    async fn endpoints(&self) -> (Vec<Member>, Option<Member>, Vec<String>) {
        let (endpoints, mut running, mut empty, mut errors) = (&self.session.endpoints, Vec::new(), None, Vec::new());
        let answers = join_all(endpoints.iter().map(|endpoint| self.session.client.empty_member(endpoint))).await;
        for (endpoint, answer) in endpoints.iter().zip(answers) {
            match answer {
                Ok(None) => running.push(Member::Running(endpoint.clone())),
                Ok(Some(member)) => empty = empty.or(member.peer_urls.first().cloned().map(Member::Empty)),
                Err(error) => errors.push(format!("{endpoint}: {}", error.message())),
            }
        }
        (running, empty, errors)
    }

    /// The inner error is an obstacle that may pass.
    async fn attempt(&self, request: &RecoveryRequest) -> Result<Result<(Member, Found), String>, Failure> {
        let (mut members, mut empty, errors) = self.endpoints().await;
        let mut obstacles = Vec::new();
        for _ in 0..=REFERRALS_MAX {
            let answers = join_all(members.iter().map(|member| self.plan(member, request.clone()))).await;
            let (mut plans, mut referral, mut rejection) = (Vec::<(Member, RecoveryPlan)>::new(), None, None);
            for (member, answer) in members.iter().cloned().zip(answers) {
                match answer {
                    Ok(Status::Done(done)) => return Ok(Ok((member, Found::Done(done)))),
                    Ok(Status::Running(running)) => return Ok(Ok((member, Found::Running(running.fingerprint)))),
                    Ok(Status::Plan(plan)) => plans.push((member, plan)),
                    Ok(Status::Host(host)) => referral = Some(Member::from(host)),
                    Ok(Status::Obstacle(obstacle)) => obstacles.push(obstacle),
                    Err(failure) => rejection = Some(failure),
                }
            }
            if let Some(rejection) = rejection {
                return Err(rejection);
            }
            if plans.iter().any(|(_, plan)| plan.fingerprint != plans[0].1.fingerprint) {
                let advice = "the endpoints run, but do not reach each other; see docs/runbooks/network.md";
                return Ok(Err(advice.to_owned()));
            }
            if let Some((member, plan)) = plans.pop() {
                return Ok(Ok((member, Found::Plan(plan))));
            }
            // A witness rejects all calls, but an empty member still finds it.
            let Some(next) = referral.filter(|next| !members.contains(next)).or_else(|| empty.take()) else { break };
            members = vec![next];
        }
        obstacles.dedup();
        Ok(Err(if obstacles.is_empty() { errors } else { obstacles }.join("; ")))
    }

    pub(super) async fn until_found(&self, request: &RecoveryRequest) -> Result<(Member, Found), Failure> {
        let (deadline, mut printed) = (Instant::now() + self.args.timeout, String::new());
        loop {
            let obstacle = match self.attempt(request).await? {
                Ok(found) => return Ok(found),
                Err(obstacle) => obstacle,
            };
            if Instant::now() >= deadline {
                return Err(Failure::error(format!("no plan after {}: {obstacle}", go::duration(self.args.timeout))));
            }
            if obstacle != printed {
                warn(&format!("Waiting: {obstacle}"));
                printed = obstacle;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
