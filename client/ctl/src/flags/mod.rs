//! The flags of every command, and the arguments that several commands take.
//!
//! This folder knows no command. Flags are named as in etcdctl where it has the same feature.

pub(crate) mod point;
mod request;
mod tls;
pub(crate) mod values;

use std::time::Duration;

use clap::Args;
use holdfast_client::{Login, Options};

use self::request::RequestArgs;
use self::tls::TlsArgs;
use self::values::positive_duration;
use crate::failure::Failure;
use crate::input;
use crate::output::{ByteStyle, Format};

const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
/// etcdctl's variable for the list of endpoints; used if ours is not set.
const ETCDCTL_ENDPOINTS: &str = "ETCDCTL_ENDPOINTS";
const ETCDCTL_USER: &str = "ETCDCTL_USER";
const ETCDCTL_PASSWORD: &str = "ETCDCTL_PASSWORD";

/// The flags of every command. Their ids must differ from those of all commands' own arguments: clap gives arguments
/// with the same id the same value.
#[derive(Debug, Args)]
pub(crate) struct Globals {
    /// Client addresses of members, separated by commas [env: also ETCDCTL_ENDPOINTS] [default: 127.0.0.1:2379]
    #[arg(long, global = true, value_delimiter = ',', env = "HOLDFASTCTL_ENDPOINTS", value_name = "HOST:PORT")]
    endpoints: Vec<String>,
    /// Timeout for setting up a connection
    #[arg(long, global = true, default_value = "2s", value_parser = positive_duration)]
    dial_timeout: Duration,
    /// Timeout for a command, except watches, keep-alives, locks, elections, snapshots, backups, scrubs, defrag, and
    /// the scans of ls, du and diff
    #[arg(long, global = true, default_value = "5s", value_parser = positive_duration)]
    command_timeout: Duration,
    /// User, as user or user:password [env: also ETCDCTL_USER]
    #[arg(
        id = "login",
        long = "user",
        global = true,
        env = "HOLDFASTCTL_USER",
        hide_env_values = true,
        value_name = "USER[:PASSWORD]"
    )]
    pub(crate) login: Option<String>,
    /// Password, if --user has none [env: also ETCDCTL_PASSWORD]
    #[arg(long, global = true, env = "HOLDFASTCTL_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value = "simple")]
    pub(crate) write_out: Format,
    /// Show keys and values as \xNN, and in the JSON of `member` the IDs in hexadecimal
    #[arg(long, global = true)]
    pub(crate) hex: bool,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

impl Globals {
    pub(crate) fn endpoints(&self) -> Vec<String> {
        // An empty variable counts as unset.
        if self.endpoints.iter().any(|endpoint| !endpoint.is_empty()) {
            return self.endpoints.clone();
        }
        let from_env = std::env::var(ETCDCTL_ENDPOINTS).unwrap_or_default();
        let listed = if from_env.is_empty() { DEFAULT_ENDPOINT } else { &from_env };
        listed.split(',').map(str::to_owned).collect()
    }

    pub(crate) fn options(&self) -> Result<Options, Failure> {
        Ok(Options {
            connect_timeout: self.dial_timeout,
            request_timeout: self.command_timeout,
            login: self.login(),
            tls: self.tls.tls()?,
            ..Options::default()
        })
    }

    /// Reads a missing password from standard input.
    fn login(&self) -> Option<Login> {
        let given = self.login.clone().or_else(|| std::env::var(ETCDCTL_USER).ok()).filter(|user| !user.is_empty())?;
        let password = self.password.clone().or_else(|| std::env::var(ETCDCTL_PASSWORD).ok());
        Some(parse_login(&given, password.as_deref(), &format!("Password of {given}: ")))
    }

    pub(crate) fn byte_style(&self) -> ByteStyle {
        if self.hex { ByteStyle::Hex } else { ByteStyle::Raw }
    }
}

/// The login of `USER` or `USER:PASSWORD`. Reads a missing password from standard input.
pub(crate) fn parse_login(given: &str, password: Option<&str>, prompt: &str) -> Login {
    let (user, password) = match (given.split_once(':'), password) {
        (_, Some(password)) => (given, password.to_owned()),
        (Some((user, password)), None) => (user, password.to_owned()),
        (None, None) => (given, input::password(prompt).unwrap_or_default()),
    };
    Login { user: user.to_owned(), password }
}
