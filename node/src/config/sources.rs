//! Sources of settings, and their precedence.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use holdfast_proto::v1::settings_response::Setting;

use super::archive::KEY_SETTINGS;
use super::compat_mode::CompatMode;
use super::etcd_flags::{ETCD_ONLY_FLAGS, EXPERIMENTAL_PREFIX, FlagLookup, look_up_flag};
use super::table::{FlagSpec, setting};
use super::{ConfigError, file};

/// Prefixes of environment variables; the first one set wins.
const PREFIXES: [&str; 2] = ["HOLDFAST_", "ETCD_"];

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Flag,
    Environment(String),
    File(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawValue {
    pub text: String,
    pub source: Source,
}

/// The effective values by setting. Settings that were not given are missing.
#[derive(Clone, Debug)]
pub struct Sources {
    compat_mode: CompatMode,
    values: BTreeMap<&'static str, RawValue>,
    file: Option<PathBuf>,
    warnings: Vec<String>,
}

impl Sources {
    /// Merges the sources. `flags` and `environment` are names and values as given; `file` is a path and its contents.
    pub fn gather<N: AsRef<str>>(
        compat_mode: CompatMode,
        flags: &[(N, String)],
        environment: &BTreeMap<String, String>,
        file: Option<(&Path, &str)>,
    ) -> Result<Self, ConfigError> {
        let mut sources = Self { compat_mode, values: BTreeMap::new(), file: None, warnings: Vec::new() };
        if compat_mode == CompatMode::Etcd
            && let Some((path, contents)) = file
        {
            // As in etcd, a file overrides everything else.
            sources.add_file(path, contents)?;
            sources.warn_overridden_by_file(flags, environment, path);
            return Ok(sources);
        }
        for (name, text) in flags {
            sources.add(name.as_ref(), RawValue { text: text.clone(), source: Source::Flag })?;
        }
        for prefix in PREFIXES {
            for name in compat_mode.names() {
                let variable = variable(prefix, name);
                if let Some(text) = environment.get(&variable) {
                    sources.add(name, RawValue { text: text.clone(), source: Source::Environment(variable) })?;
                }
            }
        }
        if compat_mode == CompatMode::Etcd {
            sources.add_experimental(environment)?;
        }
        if let Some((path, contents)) = file {
            sources.add_file(path, contents)?;
        }
        sources.warn_unknown_variables(environment);
        Ok(sources)
    }

    /// Accepts etcd's experimental flags in the environment, known or not.
    fn add_experimental(&mut self, environment: &BTreeMap<String, String>) -> Result<(), ConfigError> {
        for (variable, text) in environment {
            let name = variable.strip_prefix("ETCD_").unwrap_or_default().to_ascii_lowercase().replace('_', "-");
            if name.starts_with(EXPERIMENTAL_PREFIX) && !self.compat_mode.names().any(|known| known == name) {
                self.add(&name, RawValue { text: text.clone(), source: Source::Environment(variable.clone()) })?;
            }
        }
        Ok(())
    }

    fn add_file(&mut self, path: &Path, contents: &str) -> Result<(), ConfigError> {
        self.file = Some(path.to_owned());
        let read = file::read(self.compat_mode, path, contents)?;
        self.warnings.extend(read.warnings);
        for (name, text) in read.values {
            self.add(&name, RawValue { text, source: Source::File(path.to_owned()) })?;
        }
        Ok(())
    }

    /// Sets a value unless an earlier source had the setting. An empty value counts as unset, except for a flag in
    /// native mode and for the archive's keys.
    fn add(&mut self, name: &str, given: RawValue) -> Result<(), ConfigError> {
        let is_nothing =
            given.text.is_empty() && (given.source != Source::Flag || self.compat_mode == CompatMode::Etcd);
        if is_nothing && !KEY_SETTINGS.contains(&name) {
            return Ok(());
        }
        match look_up_flag(self.compat_mode, name) {
            FlagLookup::Known(setting) => {
                self.values.entry(setting.name).or_insert(given);
                Ok(())
            }
            FlagLookup::EtcdOnly(etcd_flag) => {
                self.warnings.extend(etcd_flag.check_value(&given)?);
                Ok(())
            }
            FlagLookup::UnknownExperimental => {
                let described = given.describe(name);
                self.warnings.push(format!("{described} ignored: unknown experiment"));
                Ok(())
            }
            FlagLookup::Unknown => Err(ConfigError::Conflict(format!("unknown setting: {}", given.describe(name)))),
        }
    }

    /// Only a warning, because orchestrators add variables of their own to the environment.
    fn warn_unknown_variables(&mut self, environment: &BTreeMap<String, String>) {
        let is_known = |name: &str| {
            PREFIXES.iter().filter_map(|prefix| name.strip_prefix(prefix)).any(|rest| {
                let kebab = rest.to_ascii_lowercase().replace('_', "-");
                let is_experiment = self.compat_mode == CompatMode::Etcd && kebab.starts_with(EXPERIMENTAL_PREFIX);
                kebab == "config-file" || is_experiment || self.compat_mode.names().any(|known| known == kebab)
            })
        };
        let unknown: Vec<&String> = prefixed_variables(environment).filter(|name| !is_known(name)).collect();
        for name in unknown {
            self.warnings.push(format!("{name} ignored: unknown environment variable"));
        }
    }

    fn warn_overridden_by_file<N: AsRef<str>>(
        &mut self,
        flags: &[(N, String)],
        environment: &BTreeMap<String, String>,
        path: &Path,
    ) {
        let flags = flags.iter().map(|(name, _)| format!("--{}", name.as_ref()));
        let variables = prefixed_variables(environment).filter(|name| !name.ends_with("_CONFIG_FILE")).cloned();
        for name in flags.chain(variables) {
            self.warnings.push(format!("{name} ignored: only the configuration file counts ({})", path.display()));
        }
    }

    pub fn compat_mode(&self) -> CompatMode {
        self.compat_mode
    }

    pub(super) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    pub(super) fn with_file_contents(&self, contents: &str) -> Result<Self, ConfigError> {
        let mut sources = self.clone();
        sources.values.retain(|_, given| !matches!(given.source, Source::File(_)));
        self.file.iter().try_for_each(|path| sources.add_file(path, contents)).map(|()| sources)
    }

    /// All settings that have an effect, in the order of the table.
    pub fn effective(&self) -> Vec<Setting> {
        let describe = |setting: FlagSpec| {
            let default = setting.arg.get_default_values().first().map(|it| it.to_string_lossy().into_owned());
            let given = self.values.get(setting.name);
            let origin = given.map(|given| match &given.source {
                Source::Flag => "flag".to_owned(),
                Source::Environment(variable) => variable.clone(),
                Source::File(path) => path.display().to_string(),
            });
            let value = given.map(|given| given.text.clone()).or(default).unwrap_or_default();
            Setting { name: setting.name.to_owned(), value, origin: origin.unwrap_or_default() }
        };
        self.compat_mode.settings().filter(|setting| !setting.has_no_effect()).map(describe).collect()
    }

    /// In the order of the table.
    pub(super) fn given(&self) -> impl Iterator<Item = (FlagSpec, &RawValue)> {
        self.compat_mode.settings().filter_map(|setting| Some((setting, self.values.get(setting.name)?)))
    }

    pub(super) fn get(&self, name: &str) -> Option<&RawValue> {
        assert!(setting(name).is_some(), "{name} is not in the table");
        self.values.get(name)
    }

    /// The error for a given value that does not fit the other settings.
    pub(super) fn invalid(&self, name: &str, expected: impl ToString) -> ConfigError {
        self.get(name).expect("defaults are valid").invalid(name, expected)
    }

    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

/// Environment variables with one of our prefixes.
fn prefixed_variables(environment: &BTreeMap<String, String>) -> impl Iterator<Item = &String> {
    environment.keys().filter(|name| PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
}

impl CompatMode {
    /// All names that are valid in this mode.
    fn names(self) -> impl Iterator<Item = &'static str> {
        let etcd_flags = match self {
            CompatMode::Holdfast => &[],
            CompatMode::Etcd => ETCD_ONLY_FLAGS,
        };
        self.settings().map(|setting| setting.name).chain(etcd_flags.iter().map(|etcd_flag| etcd_flag.name))
    }
}

pub(super) fn variable(prefix: &str, name: &str) -> String {
    format!("{prefix}{}", name.to_ascii_uppercase().replace('-', "_"))
}

/// The configuration file named in the environment, for use without a flag.
pub fn config_file_of(environment: &BTreeMap<String, String>) -> Option<PathBuf> {
    PREFIXES.iter().find_map(|prefix| environment.get(&variable(prefix, "config-file"))).map(PathBuf::from)
}

impl RawValue {
    /// The name of the setting as the operator wrote it, with its source.
    pub fn describe(&self, name: &str) -> String {
        format!("--{name}{}", self.source)
    }

    pub(super) fn invalid(&self, name: &str, expected: impl ToString) -> ConfigError {
        ConfigError::Invalid {
            setting: self.describe(name),
            from: self.source.clone(),
            given: self.text.clone(),
            expected: expected.to_string(),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Flag => Ok(()),
            Source::Environment(variable) => write!(f, " (from {variable})"),
            Source::File(path) => write!(f, " (from {})", path.display()),
        }
    }
}
