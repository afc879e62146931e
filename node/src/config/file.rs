//! The configuration file: YAML, one key for each setting, with etcd's keys.

use std::path::Path;

use serde_yaml_ng::{Mapping, Value};

use super::ConfigError;
use super::compat_mode::CompatMode;
use super::etcd_flags::{FlagLookup, look_up_flag};
use super::flags::{FlagKind, nearest_name};

/// etcd's files have the TLS settings in two sections. Each row: section, key, and the setting.
const SECTION_KEYS: [(&str, &str, &str); 17] = [
    ("client-transport-security", "cert-file", "cert-file"),
    ("client-transport-security", "key-file", "key-file"),
    ("client-transport-security", "client-cert-auth", "client-cert-auth"),
    ("client-transport-security", "trusted-ca-file", "trusted-ca-file"),
    ("client-transport-security", "client-crl-file", "client-crl-file"),
    ("client-transport-security", "allowed-hostname", "client-cert-allowed-hostname"),
    ("client-transport-security", "allowed-hostnames", "client-cert-allowed-hostname"),
    ("client-transport-security", "auto-tls", "auto-tls"),
    ("peer-transport-security", "cert-file", "peer-cert-file"),
    ("peer-transport-security", "key-file", "peer-key-file"),
    ("peer-transport-security", "client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security", "trusted-ca-file", "peer-trusted-ca-file"),
    ("peer-transport-security", "client-crl-file", "peer-crl-file"),
    ("peer-transport-security", "allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security", "allowed-hostname", "peer-cert-allowed-hostname"),
    ("peer-transport-security", "allowed-hostnames", "peer-cert-allowed-hostname"),
    ("peer-transport-security", "auto-tls", "peer-auto-tls"),
];

/// Keys that may be lists in etcd's files; the flags separate values by commas.
const LIST_KEYS: [&str; 5] = [
    "log-outputs",
    "cipher-suites",
    "discovery-endpoints",
    "client-cert-allowed-hostname",
    "peer-cert-allowed-hostname",
];

#[derive(Debug, Default)]
pub struct FileSettings {
    /// Names and values, in the format of flags.
    pub values: Vec<(String, String)>,
    pub warnings: Vec<String>,
}

/// Reads the settings of a file, as text.
pub fn read(compat_mode: CompatMode, path: &Path, contents: &str) -> Result<FileSettings, ConfigError> {
    let reader = ConfigReader { compat_mode, path };
    let document: Value = serde_yaml_ng::from_str(contents).map_err(|error| reader.invalid_file(error.to_string()))?;
    let mapping = match document {
        Value::Null => return Ok(FileSettings::default()),
        Value::Mapping(mapping) => mapping,
        _ => return Err(reader.invalid_file("expected keys and values, one a line, like `name: n1`".to_owned())),
    };
    let mut read = FileSettings::default();
    for (key, value) in mapping {
        let Value::String(key) = key else {
            return Err(reader.invalid_file(format!("expected a setting's name, found {key:?}")));
        };
        match value {
            Value::Mapping(section) if SECTION_KEYS.iter().any(|(name, ..)| *name == key) => {
                reader.section(&key, section, &mut read)?;
            }
            value => reader.entry(&key, &key, value, &mut read)?,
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

    fn section(&self, section: &str, entries: Mapping, read: &mut FileSettings) -> Result<(), ConfigError> {
        for (key, value) in entries {
            let Value::String(key) = key else {
                return Err(self.invalid_file(format!("{section}: expected a setting's name, found {key:?}")));
            };
            let written = format!("{section}.{key}");
            let row = SECTION_KEYS.iter().find(|(name, inside, _)| *name == section && *inside == key);
            match row {
                Some((_, _, setting)) => self.entry(setting, &written, value, read)?,
                None => self.unknown(written, read)?,
            }
        }
        Ok(())
    }

    /// Reads one entry. `name` is the name of the setting, `written` the key in the file.
    fn entry(&self, name: &str, written: &str, value: Value, read: &mut FileSettings) -> Result<(), ConfigError> {
        let kind = match look_up_flag(self.compat_mode, name) {
            FlagLookup::Known(setting) => setting.kind,
            FlagLookup::EtcdOnly(etcd_flag) => etcd_flag.kind,
            FlagLookup::UnknownExperimental => FlagKind::Value,
            FlagLookup::Unknown => return self.unknown(written.to_owned(), read),
        };
        let text = match value {
            Value::Null => String::new(),
            Value::String(text) => text,
            Value::Bool(switch) => switch.to_string(),
            Value::Number(number) if kind == FlagKind::Duration => format!("{number}ns"),
            Value::Number(number) => number.to_string(),
            Value::Sequence(parts) if LIST_KEYS.contains(&name) => {
                let texts: Option<Vec<&str>> = parts.iter().map(Value::as_str).collect();
                texts.ok_or_else(|| self.invalid_file(format!("{written}: expected a list of words")))?.join(",")
            }
            Value::Sequence(_) | Value::Mapping(_) | Value::Tagged(_) => {
                return Err(
                    self.invalid_file(format!("{written}: expected one value; several are separated by commas"))
                );
            }
        };
        read.values.push((name.to_owned(), text));
        Ok(())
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
