//! `limits` and `switch`: limits of tenants, and switches for incidents.

mod output;

use std::ffi::OsString;

use clap::{Args, Subcommand, ValueEnum};
use holdfast_admin::prelude::*;
use holdfast_admin::{Limit, Switch, Tenant};
use holdfast_client::proto::parse_size;
use holdfast_client::proto::v1::{self, LimitStatus, PolicyResponse};
use holdfast_client::{Error, Reason};
use rustix::process::getuid;

use self::output::{Limits, Switches};
use crate::failure::{Failure, warn};
use crate::flags::values::{bytes, explicit_prefix};
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum LimitsCommand {
    /// Changes the given limits of a tenant, and keeps its others; 0 is no limit
    Set {
        #[command(flatten)]
        tenant: TenantArgs,
        #[command(flatten)]
        limit: LimitArgs,
    },
    /// Shows the limits of a tenant, and its usage
    Get(TenantArgs),
    /// Lists the limits of all tenants
    List,
    /// Removes all limits of a tenant
    Remove(TenantArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum SwitchCommand {
    /// Turns a feature or a tenant off on all members
    Off {
        #[command(flatten)]
        switch: SwitchArgs,
        /// Why; shown by `switch list`
        #[arg(long)]
        reason: String,
        /// Who turns it off [default: the user ID]
        #[arg(long, env = "USER", hide_env_values = true, value_name = "WHO")]
        #[arg(default_value_t = format!("uid {}", getuid().as_raw()), hide_default_value = true)]
        by: String,
    },
    /// Turns a feature or a tenant on again
    On(SwitchArgs),
    /// Lists all switches, and for those that are off: by whom, why and since when
    List,
}

#[derive(Debug, Args)]
#[group(multiple = false)]
pub(crate) struct TenantArgs {
    /// The tenant is all requests for keys with this prefix
    #[arg(long)]
    prefix: Option<OsString>,
    /// The tenant is all requests of this user
    #[arg(long, value_name = "USER")]
    tenant_user: Option<String>,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct LimitArgs {
    /// Requests per second, on each member
    #[arg(long, value_name = "COUNT")]
    requests_per_second: Option<u64>,
    /// Bytes of requests and responses per second, on each member, such as 10MB
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    bytes_per_second: Option<u64>,
    /// Keys in the cluster
    #[arg(long, value_name = "COUNT")]
    keys: Option<u64>,
    /// Bytes of keys and newest values, such as 64MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    stored_bytes: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct SwitchArgs {
    #[arg(value_enum)]
    name: SwitchName,
    #[command(flatten)]
    tenant: TenantArgs,
    /// For prefix-writes: all keys
    #[arg(long, conflicts_with_all = ["prefix", "tenant_user"])]
    all: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum SwitchName {
    /// Reads of more than about 10,000 keys
    LargeRanges,
    /// New watches that start more than 1,000 revisions in the past
    WatchHistory,
    /// Automatic compaction
    AutoCompaction,
    /// Uploads to the archive
    ArchiveUploads,
    /// Reads, writes and new watches of --prefix or --tenant-user
    Tenant,
    /// Writes to --prefix or --all, which another cluster has taken over; `migrate cutover` turns it off
    PrefixWrites,
}

impl TenantArgs {
    fn into_tenant(self) -> Result<Tenant, Failure> {
        match (self.prefix, self.tenant_user) {
            (Some(prefix), _) if !prefix.is_empty() => Ok(Tenant::Prefix(bytes(prefix))),
            (_, Some(user)) if !user.is_empty() => Ok(Tenant::User(user)),
            _ => Err(Failure::args("tenant missing or empty; use --prefix PREFIX or --tenant-user USER")),
        }
    }
}

impl LimitArgs {
    fn applied_to(&self, old: &v1::Limit) -> Limit {
        Limit {
            requests_per_s: self.requests_per_second.unwrap_or(old.requests_per_s),
            bytes_per_s: self.bytes_per_second.unwrap_or(old.bytes_per_s),
            keys: self.keys.unwrap_or(old.keys),
            stored_bytes: self.stored_bytes.unwrap_or(old.stored_bytes),
        }
    }
}

impl SwitchArgs {
    fn into_switch(self) -> Result<Switch, Failure> {
        match self.name {
            SwitchName::Tenant => Ok(Switch::Tenant(self.tenant.into_tenant()?)),
            SwitchName::PrefixWrites => explicit_prefix(self.tenant.prefix, self.all).map(Switch::PrefixWrites),
            _ if self.tenant.prefix.is_some() || self.tenant.tenant_user.is_some() => {
                Err(Failure::args("this switch applies to all tenants; omit the tenant, or use the switch `tenant`"))
            }
            SwitchName::LargeRanges => Ok(Switch::LargeRanges),
            SwitchName::WatchHistory => Ok(Switch::WatchHistory),
            SwitchName::AutoCompaction => Ok(Switch::AutoCompaction),
            SwitchName::ArchiveUploads => Ok(Switch::ArchiveUploads),
        }
    }
}

pub(crate) async fn limits(session: &Session, command: LimitsCommand) -> Result<(), Failure> {
    let client = &session.client;
    let (policy, tenant) = match command {
        LimitsCommand::List => return session.printer.show(&Limits(read_policy(session).await?.limits)),
        LimitsCommand::Get(tenant) => {
            let tenant = tenant.into_tenant()?;
            (read_policy(session).await?, tenant)
        }
        LimitsCommand::Set { tenant, limit } => {
            let tenant = tenant.into_tenant()?;
            warn_of_unknown_user(session, &tenant).await;
            let old = status_of(client.policy().await?, tenant.clone()).limit.unwrap_or_default();
            (client.set_limit(tenant.clone(), limit.applied_to(&old)).await?, tenant)
        }
        LimitsCommand::Remove(tenant) => {
            let tenant = tenant.into_tenant()?;
            let policy = client.policy().await?;
            if status_of(policy.clone(), tenant.clone()) == unlimited(tenant.clone()) {
                warn("Warning: this tenant had no limits; `limits list` shows those that have");
                (policy, tenant)
            } else {
                (client.set_limit(tenant.clone(), Limit::default()).await?, tenant)
            }
        }
    };
    session.printer.show(&Limits(vec![status_of(policy, tenant)]))
}

/// Prints all switches, also after a change: the operator sees what is still off.
pub(crate) async fn switch(session: &Session, command: SwitchCommand) -> Result<(), Failure> {
    let policy = match command {
        SwitchCommand::Off { reason, by, .. } if reason.trim().is_empty() || by.trim().is_empty() => {
            return Err(Failure::args("--reason or --by is empty; other operators need both to turn it on again"));
        }
        SwitchCommand::Off { switch, reason, by } => {
            let switch = switch.into_switch()?;
            let policy = session.client.switch_off(switch.clone(), &by, &reason).await?;
            if let Switch::Tenant(tenant) = &switch {
                warn_of_unknown_user(session, tenant).await;
            }
            policy
        }
        SwitchCommand::On(switch) => {
            let switch = switch.into_switch()?;
            let wanted = v1::Switch::from(switch.clone());
            let is_wanted = |off: &v1::Switch| (off.feature, &off.tenant) == (wanted.feature, &wanted.tenant);
            let policy = session.client.policy().await?;
            if policy.switches_off.iter().any(is_wanted) {
                session.client.switch_on(switch).await?
            } else {
                warn("Warning: this switch was not off; compare it with the list");
                policy
            }
        }
        SwitchCommand::List => read_policy(session).await?,
    };
    session.printer.show(&Switches::new(policy.switches_off))
}

/// Not an error: the user may be added later, or be the name in a client certificate.
async fn warn_of_unknown_user(session: &Session, tenant: &Tenant) {
    if let Tenant::User(user) = tenant
        && session.client.user_get(user).await.is_err_and(|error| error.reason() == Some(Reason::UserNotFound))
    {
        warn(&format!("Warning: no such user: {user}; see `user list`"));
    }
}

/// Falls back to the state of one member, because operators need the policy most during an incident.
async fn read_policy(session: &Session) -> Result<PolicyResponse, Failure> {
    let client = session.client.with_timeout(session.options.request_timeout / 2);
    match client.policy().await {
        Err(Error::Unavailable { .. }) => {
            // With the whole timeout, because each frozen member takes a part of it.
            let policy = session.client.policy_serializable().await?;
            warn("Warning: no quorum answered; this is the state of one member, which may be outdated");
            Ok(policy)
        }
        confirmed => Ok(confirmed?),
    }
}

fn status_of(policy: PolicyResponse, tenant: Tenant) -> LimitStatus {
    let wanted = Some(tenant.clone().into());
    let is_wanted = |status: &LimitStatus| status.limit.as_ref().is_some_and(|limit| limit.tenant == wanted);
    policy.limits.into_iter().find(is_wanted).unwrap_or_else(|| unlimited(tenant))
}

fn unlimited(tenant: Tenant) -> LimitStatus {
    let limit = v1::Limit { tenant: Some(tenant.into()), ..v1::Limit::default() };
    LimitStatus { limit: Some(limit), ..LimitStatus::default() }
}
