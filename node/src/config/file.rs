//! The configuration file: YAML, one key for each setting, with etcd's keys.

use std::path::Path;

use holdfast_proto::text::yaml::{self, Dialect, Node};
use serde_json::Value;

use super::ConfigError;
use super::compat_mode::CompatMode;
use super::etcd_flags::{FlagLookup, look_up_flag};
use super::table::{FlagKind, nearest_name};

/// etcd's files have the TLS settings in two sections.
const CLIENT_SECTION: &str = "client-transport-security";
const PEER_SECTION: &str = "peer-transport-security";

/// Each row: a key, and its setting in the client's section and in the peers'.
const SECTION_KEYS: [(&str, Option<&str>, &str); 12] = [
    ("cert-file", Some("cert-file"), "peer-cert-file"),
    ("key-file", Some("key-file"), "peer-key-file"),
    ("client-cert-file", Some("client-cert-file"), "peer-client-cert-file"),
    ("client-key-file", Some("client-key-file"), "peer-client-key-file"),
    ("client-cert-auth", Some("client-cert-auth"), "peer-client-cert-auth"),
    ("trusted-ca-file", Some("trusted-ca-file"), "peer-trusted-ca-file"),
    ("client-crl-file", Some("client-crl-file"), "peer-crl-file"),
    ("allowed-cn", None, "peer-cert-allowed-cn"),
    ("allowed-hostname", Some("client-cert-allowed-hostname"), "peer-cert-allowed-hostname"),
    ("allowed-hostnames", Some("client-cert-allowed-hostname"), "peer-cert-allowed-hostname"),
    ("auto-tls", Some("auto-tls"), "peer-auto-tls"),
    ("skip-client-san-verification", None, "peer-skip-client-san-verification"),
];

/// The durations that etcd has. It reads a number in its file as nanoseconds.
const ETCD_DURATIONS: [&str; 3] =
    ["grpc-keepalive-interval", "grpc-keepalive-timeout", "watch-progress-notify-interval"];

#[derive(Debug, Default)]
pub struct FileSettings {
    /// Names and values, in the format of flags.
    pub values: Vec<(String, String)>,
    pub warnings: Vec<String>,
}

/// Reads the settings of a file, as text.
pub fn read(compat_mode: CompatMode, path: &Path, contents: &str) -> Result<FileSettings, ConfigError> {
    let reader = ConfigReader { compat_mode, path };
    let dialect = if compat_mode == CompatMode::Etcd { Dialect::Etcd } else { Dialect::Strict };
    let entries = match yaml::parse(contents, dialect).map_err(|detail| reader.invalid_file(detail))? {
        Node::Empty => Vec::new(),
        Node::Map(entries) => entries,
        _ => return Err(reader.invalid_file("expected keys and values, one a line, like `name: n1`".to_owned())),
    };
    let mut read = FileSettings::default();
    for (key, node) in entries {
        match node {
            node if key != CLIENT_SECTION && key != PEER_SECTION => reader.entry(&key, &key, node, &mut read)?,
            Node::Empty => {}
            Node::Map(entries) => reader.section(&key, entries, &mut read)?,
            _ => return Err(reader.invalid_file(format!("{key}: expected indented keys and values"))),
        }
    }
    Ok(read)
}

struct ConfigReader<'f> {
    compat_mode: CompatMode,
    path: &'f Path,
}

impl ConfigReader<'_> {
    fn invalid_file(&self, detail: String) -> ConfigError {
        ConfigError::File { path: self.path.to_owned(), detail }
    }

    fn section(&self, section: &str, entries: Vec<(String, Node)>, read: &mut FileSettings) -> Result<(), ConfigError> {
        for (key, node) in entries {
            let written = format!("{section}.{key}");
            let row = SECTION_KEYS.iter().find(|(known, ..)| *known == key);
            match row.and_then(|(_, client, peer)| if section == CLIENT_SECTION { *client } else { Some(*peer) }) {
                Some(setting) => self.entry(setting, &written, node, read)?,
                // To ignore it would admit clients that etcd rejects.
                None if key == "allowed-cn" && !self.text(FlagKind::List, &written, node)?.is_empty() => {
                    return Err(self.invalid_file(format!("{written} not supported; use allowed-hostname")));
                }
                None => self.unknown(written, read)?,
            }
        }
        Ok(())
    }

    /// Reads one entry. `name` is the name of the setting, `key` is as in the file.
    fn entry(&self, name: &str, key: &str, node: Node, read: &mut FileSettings) -> Result<(), ConfigError> {
        let (kind, is_etcd_duration) = match look_up_flag(self.compat_mode, name) {
            FlagLookup::Known(setting) => (setting.kind, ETCD_DURATIONS.contains(&setting.name)),
            FlagLookup::EtcdOnly(etcd_flag) => (etcd_flag.kind, false),
            FlagLookup::UnknownExperimental => (FlagKind::List, false),
            FlagLookup::Unknown => return self.unknown(key.to_owned(), read),
        };
        let is_number = matches!(node, Node::Scalar { typed: Value::Number(_), .. });
        let unit = if is_number && is_etcd_duration && self.compat_mode == CompatMode::Etcd { "ns" } else { "" };
        read.values.push((name.to_owned(), self.text(kind, key, node)? + unit));
        Ok(())
    }

    /// The value as a flag would have it.
    fn text(&self, kind: FlagKind, key: &str, node: Node) -> Result<String, ConfigError> {
        match (node, kind) {
            (Node::Empty, _) => Ok(String::new()),
            (Node::Scalar { typed: Value::Bool(is_on), .. }, FlagKind::Switch) => Ok(is_on.to_string()),
            (Node::Scalar { typed: Value::Number(number), .. }, FlagKind::Value | FlagKind::Duration) => {
                // Rust prints a float in full, and a whole one without a point.
                let float = number.as_f64().filter(|_| number.is_f64());
                Ok(float.map_or_else(|| number.to_string(), |float| float.to_string()))
            }
            (Node::Scalar { written, .. }, _) => Ok(written),
            (Node::List(items), FlagKind::List) => {
                let texts = items.into_iter().map(|item| self.text(FlagKind::Text, key, item));
                Ok(texts.collect::<Result<Vec<_>, _>>()?.join(","))
            }
            (Node::Map(_), FlagKind::List) => Err(self.invalid_file(format!("{key}: expected a list"))),
            (Node::List(_) | Node::Map(_), _) => Err(self.invalid_file(format!("{key}: expected one value"))),
        }
    }

    /// etcd ignores unknown keys. In its compatibility mode they are ignored too, with a warning.
    fn unknown(&self, key: String, read: &mut FileSettings) -> Result<(), ConfigError> {
        match self.compat_mode {
            CompatMode::Etcd => {
                read.warnings.push(format!("{key:?} ignored: unknown key in {}", self.path.display()));
                Ok(())
            }
            CompatMode::Holdfast => {
                let hint = nearest_name(&key).map_or(String::new(), |known| format!("; did you mean {known:?}?"));
                Err(ConfigError::UnknownKey { path: self.path.to_owned(), key, hint })
            }
        }
    }
}
