//! The rows of the table in `flags.rs` by name, and the step from their texts to [`Flags`].

use std::any::TypeId;
use std::error::Error as _;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Arg, Args as _, Command, FromArgMatches};
use holdfast_proto::text::size_text;

use super::flags::{Flags, WITHOUT_EFFECT};
use super::{CompatMode, ConfigError, RawValue, Sources, values};

static NATIVE_TABLE: LazyLock<Command> =
    LazyLock::new(|| Flags::augment_args(Command::new("serve").no_binary_name(true)).mut_args(with_go_syntax));
static ETCD_TABLE: LazyLock<Command> = LazyLock::new(|| NATIVE_TABLE.clone().mut_args(with_etcd_default));

/// A row of the table.
#[derive(Clone, Copy, Debug)]
pub struct FlagSpec {
    /// In kebab case: the flag without dashes, and the key in the file.
    pub name: &'static str,
    pub kind: FlagKind,
    /// Placeholder for the value in the help.
    pub placeholder: &'static str,
    pub group: &'static str,
    pub arg: &'static Arg,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagKind {
    /// `--flag` alone means true.
    Switch,
    Duration,
    /// Values that are separated by commas. A file may have a YAML list.
    List,
    /// A name or a path, even if it looks like a number.
    Text,
    /// A number, a size, or one of some words.
    Value,
}

impl FlagSpec {
    pub(super) fn new(arg: &'static Arg) -> Self {
        let placeholder = arg.get_value_names().and_then(<[_]>::first).expect("clap derives it").as_str();
        let kind = match placeholder {
            _ if is_of_type::<bool>(arg) => FlagKind::Switch,
            _ if is_of_type::<Duration>(arg) => FlagKind::Duration,
            list if list.ends_with(",...") => FlagKind::List,
            _ if is_of_type::<String>(arg) || is_of_type::<PathBuf>(arg) => FlagKind::Text,
            _ => FlagKind::Value,
        };
        let name = arg.get_long().expect("each setting is a flag");
        Self { name, kind, placeholder, group: arg.get_help_heading().unwrap_or_default(), arg }
    }

    /// With the default.
    pub fn help(&self) -> String {
        let help = self.arg.get_help().map(ToString::to_string).unwrap_or_default();
        match self.arg.get_default_values() {
            [default] => format!("{help} [default: {}]", default.to_string_lossy()),
            _ => help,
        }
    }

    /// Whether the setting is accepted but ignored.
    pub fn has_no_effect(&self) -> bool {
        self.group == WITHOUT_EFFECT
    }
}

fn is_of_type<T: 'static>(arg: &Arg) -> bool {
    arg.get_value_parser().type_id() == TypeId::of::<T>()
}

/// A switch is `--flag` or `--flag=false`, but not `--flag false`. Any other flag takes the next word.
pub(super) fn with_go_syntax(arg: Arg) -> Arg {
    if !is_of_type::<bool>(&arg) {
        return arg.allow_hyphen_values(true);
    }
    let switch = arg.value_name("true|false").value_parser(values::switch);
    switch.num_args(0..=1).require_equals(true).default_missing_value("true")
}

fn with_etcd_default(arg: Arg) -> Arg {
    match arg.get_long() {
        Some("initial-cluster-token") => arg.default_value(CompatMode::Etcd.cluster_token()),
        Some("quota-backend-bytes") => arg.default_value(size_text(CompatMode::Etcd.quota_bytes())),
        _ => arg,
    }
}

impl CompatMode {
    fn table(self) -> &'static Command {
        match self {
            CompatMode::Holdfast => &NATIVE_TABLE,
            CompatMode::Etcd => &ETCD_TABLE,
        }
    }

    /// In the order of the help, with the defaults of this mode.
    pub fn settings(self) -> impl Iterator<Item = FlagSpec> {
        self.table().get_arguments().map(FlagSpec::new)
    }
}

pub fn setting(name: &str) -> Option<FlagSpec> {
    NATIVE_TABLE.get_arguments().find(|arg| arg.get_long() == Some(name)).map(FlagSpec::new)
}

/// The most similar known name, if one is similar enough.
pub fn nearest_name(unknown: &str) -> Option<&'static str> {
    let names = CompatMode::Holdfast.settings().map(|setting| setting.name);
    let (edits, name) = names.map(|name| (strsim::levenshtein(unknown, name), name)).min()?;
    (edits <= unknown.len().div_ceil(3)).then_some(name)
}

/// Parses the given values, and adds the defaults.
pub(super) fn parse(sources: &Sources) -> Result<Flags, ConfigError> {
    parse_given(sources.compat_mode().table().clone(), sources.given())
}

/// Like [`parse`], with any `table` of the type `T`.
pub(super) fn parse_given<'v, T: FromArgMatches>(
    mut table: Command,
    given_values: impl Iterator<Item = (FlagSpec, &'v RawValue)>,
) -> Result<T, ConfigError> {
    let mut words = Vec::new();
    for (setting, given) in given_values {
        if given.text.is_empty() && setting.placeholder == "FILE" {
            continue;
        }
        let word = format!("--{}={}", setting.name, given.text);
        // Each alone, so that the error can name its source.
        if let Err(error) = table.try_get_matches_from_mut([&word]) {
            let expected = error.source().map_or_else(|| setting.placeholder.to_owned(), ToString::to_string);
            return Err(given.invalid(setting.name, expected));
        }
        words.push(word);
    }
    let flags = table.try_get_matches_from(words).and_then(|matches| T::from_arg_matches(&matches));
    flags.map_err(|error| ConfigError::Conflict(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_setting_is_suggested() {
        assert_eq!(nearest_name("election-timout"), Some("election-timeout"));
        assert_eq!(nearest_name("listen-client-url"), Some("listen-client-urls"));
        assert_eq!(nearest_name("data_dir"), Some("data-dir"));
        assert_eq!(nearest_name("discovery-srv"), None);
    }

    /// clap notices only at run time that a parser returns another type than its field has.
    #[test]
    fn each_setting_has_a_help_and_a_parser_of_its_type() {
        for setting in CompatMode::Holdfast.settings() {
            assert!(setting.arg.get_help().is_some() && !setting.group.is_empty(), "{}", setting.name);
            let default = setting.arg.get_default_values().iter().filter_map(|default| default.to_str());
            let examples = default.chain(["1", "1d", "1GiB", "http://127.0.0.1:1", "TLS_AES_128_GCM_SHA256"]);
            let mut sources = examples.map(|text| {
                let flags = [(setting.name, text.to_owned())];
                Sources::gather(CompatMode::Holdfast, &flags, &Default::default(), None).unwrap()
            });
            assert!(sources.any(|sources| parse(&sources).is_ok()), "{}", setting.name);
        }
    }
}
