//! The flags that name the source. They share nothing with the global flags, which are for the new cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;
use holdfast_client::proto::v1::SourceLogin;
use holdfast_client::{Login, Tls};
use holdfast_proto::text::{Endpoint, Transport, parse_endpoint};

use crate::failure::Failure;
use crate::flags::parse_login;
use crate::flags::values::bytes;

#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// Client addresses of all members of etcd; without a scheme, https if a TLS file is given
    #[arg(long, required = true, value_delimiter = ',', value_name = "ENDPOINTS")]
    from: Vec<String>,
    /// User of etcd with the role root, as user or user:password
    #[arg(long, env = "HOLDFASTCTL_FROM_USER", hide_env_values = true, value_name = "USER[:PASSWORD]")]
    from_user: Option<String>,
    /// Password, if --from-user has none [default: read from standard input]
    #[arg(long, env = "HOLDFASTCTL_FROM_PASSWORD", hide_env_values = true, value_name = "PASSWORD")]
    from_password: Option<String>,
    /// CA certificates of etcd's servers, in PEM [default: those of the system]
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// Client certificate for etcd, in PEM
    #[arg(long, value_name = "FILE", requires = "from_key")]
    from_cert: Option<PathBuf>,
    /// Private key of that certificate
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
    /// Move only the keys with this prefix; --from must be a Holdfast
    #[arg(long)]
    prefix: Option<OsString>,
}

pub(super) struct Source {
    /// With their scheme.
    pub(super) endpoints: Vec<String>,
    /// Empty to move everything.
    pub(super) prefix: Vec<u8>,
    pub(super) login: Option<Login>,
    pub(super) tls: Option<Tls>,
    /// The login and the contents of the TLS files, for the members.
    pub(super) credentials: SourceLogin,
}

impl SourceArgs {
    /// Reads the TLS files, and may prompt for the password.
    pub(super) fn load(self) -> Result<Source, Failure> {
        if self.prefix.as_ref().is_some_and(|prefix| prefix.is_empty()) {
            return Err(Failure::args("--prefix is empty; omit it to move everything"));
        }
        let tls = self.tls();
        let endpoints = self.from.iter().map(|endpoint| to_url(endpoint, tls.is_some()));
        let endpoints = endpoints.collect::<Result<_, _>>()?;
        tls.as_ref().map(Tls::check).transpose()?;
        let login = self.from_user.filter(|user| !user.is_empty()).map(|given| {
            parse_login(&given, self.from_password.as_deref(), &format!("Password of {given} at the source: "))
        });
        let (user, password) = login.clone().map(|login| (login.user, login.password)).unwrap_or_default();
        let credentials = SourceLogin {
            user,
            password,
            trusted_ca: read(self.from_cacert.as_deref())?.into(),
            certificate: read(self.from_cert.as_deref())?.into(),
            private_key: read(self.from_key.as_deref())?.into(),
        };
        Ok(Source { endpoints, prefix: self.prefix.map(bytes).unwrap_or_default(), login, tls, credentials })
    }

    fn tls(&self) -> Option<Tls> {
        let tls = self.from_cacert.as_ref().map(|file| Tls::new().ca_file(file));
        match self.from_cert.as_ref().zip(self.from_key.as_ref()) {
            Some((certificate, key)) => Some(tls.unwrap_or_default().identity_files(certificate, key)),
            None => tls,
        }
    }
}

pub(super) fn to_url(endpoint: &str, has_tls: bool) -> Result<String, Failure> {
    match parse_endpoint(endpoint).map_err(|why| Failure::args(format!("invalid --from: {why}")))? {
        Endpoint { transport: Transport::Unix { .. }, .. } => {
            Err(Failure::args(format!("unsupported scheme in --from: {endpoint}; use http:// or https://")))
        }
        Endpoint { has_tls: Some(false), .. } if has_tls => Err(Failure::args(format!(
            "TLS files for an endpoint without TLS: {endpoint}; use https://, or remove --from-cacert and --from-cert"
        ))),
        parsed => Ok(Endpoint { has_tls: parsed.has_tls.or(Some(has_tls)), ..parsed }.to_string()),
    }
}

fn read(file: Option<&Path>) -> Result<Vec<u8>, Failure> {
    let Some(file) = file else { return Ok(Vec::new()) };
    std::fs::read(file).map_err(|error| Failure::file(&format!("cannot read {}", file.display()), &error))
}
