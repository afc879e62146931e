//! The interfaces that users call. Where etcd lacks one, it is measured through its nearest one.

mod client;
mod command;
mod grpc;
mod web;

use std::error::Error;
use std::fmt;

use clap::ValueEnum;
use serde::Serialize;

use super::site::Site;
use super::table::Step;
use crate::bench::target::BenchKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Interface {
    /// Plain calls, as etcd's libraries make them, over one connection to each member
    Grpc,
    Json,
    /// `/kv`; etcd through JSON
    Http,
    /// The Rust client; etcd through plain calls
    Client,
    /// Plain calls to the agent; etcd without it
    Agent,
    /// holdfastctl; etcd through etcdctl
    Ctl,
}

impl fmt::Display for Interface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Grpc => "gRPC",
            Self::Json => "JSON",
            Self::Http => "/kv",
            Self::Client => "Rust client",
            Self::Agent => "agent",
            Self::Ctl => "holdfastctl",
        })
    }
}

type Failure = Box<dyn Error + Send + Sync>;

/// Shared by the clients of one run.
pub enum Connection {
    Grpc(grpc::Stubs),
    Json(web::Web),
    Http(web::Web),
    Client(client::RustClient),
    Ctl(command::Command),
}

impl Connection {
    pub async fn open(site: &Site, interface: Interface) -> Result<Self, String> {
        let is_holdfast = site.contender.kind == BenchKind::Holdfast;
        let opening = async {
            Ok::<_, Failure>(match (interface, &site.agent) {
                (Interface::Ctl, _) => Self::Ctl(command::Command::new(site)),
                (Interface::Http, _) if is_holdfast => Self::Http(web::Web::open(site).await?),
                (Interface::Http | Interface::Json, _) => Self::Json(web::Web::open(site).await?),
                (Interface::Client, _) if is_holdfast => Self::Client(client::RustClient::open(site)?),
                (Interface::Agent, Some(agent)) => Self::Grpc(grpc::Stubs::open(&[agent.url()], site.security).await?),
                (Interface::Grpc | Interface::Client | Interface::Agent, _) => {
                    Self::Grpc(grpc::Stubs::open(&site.urls, site.security).await?)
                }
            })
        };
        opening.await.map_err(|failure| failure.to_string())
    }

    /// Fails unless the step returns or deletes as many keys as it must.
    pub async fn execute(&self, client: usize, step: Step) -> Result<(), String> {
        let expected = step.expected_keys();
        let keys = match self {
            Self::Grpc(stubs) => stubs.execute(client, step).await,
            Self::Json(web) => web.execute_as_json(client, step).await,
            Self::Http(web) => web.execute_as_path(client, step).await,
            Self::Client(rust) => rust.execute(client, step).await,
            Self::Ctl(command) => command.execute(client, step).await,
        };
        match keys.map_err(|failure| failure.to_string())? {
            keys if keys == expected => Ok(()),
            keys => Err(format!("wrong answer: {keys} keys, not {expected}")),
        }
    }
}

impl Step {
    fn expected_keys(&self) -> usize {
        match self {
            Self::Read(read) => read.expected,
            Self::DeletePrefix(_, keys) | Self::List(_, keys) => *keys,
            Self::Txn(steps) => steps.iter().map(Self::expected_keys).sum(),
            Self::Watch(_) => 1,
            Self::Put(..) | Self::Lease | Self::Lock(_) | Self::Renewal | Self::Hash | Self::Snapshot => 0,
        }
    }
}

fn unsupported<T>() -> Result<T, Failure> {
    Err("this interface lacks the step".into())
}
