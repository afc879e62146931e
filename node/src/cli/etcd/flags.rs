//! Parses a command line like Go: one dash or two, a value after `=` or as the next argument, switches without value.

use holdfast_node::config::{CompatMode, FlagKind, FlagLookup, look_up_flag, switch};

#[derive(Debug, PartialEq, Eq)]
pub enum ParsedArgs {
    Help,
    Version,
    /// Names without dashes, and values.
    Serve {
        flags: Vec<(String, String)>,
        config_file: Option<String>,
    },
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    #[error("flag provided but not defined: -{0}")]
    Unknown(String),
    #[error("flag needs an argument: -{0}")]
    NoValue(String),
    #[error("bad flag syntax: {0}")]
    Syntax(String),
    #[error("invalid boolean value {given:?} for -{name}: parse error")]
    InvalidBoolean { name: String, given: String },
    /// An argument that belongs to no flag.
    #[error("'{0}' is not a valid flag")]
    UnexpectedArgument(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FlagArity {
    Value,
    Switch,
    /// Unknown flag: the next argument is its value unless it is a flag itself.
    OptionalValue,
}

fn flag_arity(name: &str) -> Option<FlagArity> {
    let of_shape = |kind| match kind {
        FlagKind::Switch => FlagArity::Switch,
        FlagKind::Duration | FlagKind::List | FlagKind::Text | FlagKind::Value => FlagArity::Value,
    };
    match name {
        "config-file" => Some(FlagArity::Value),
        "version" | "help" | "h" => Some(FlagArity::Switch),
        _ => match look_up_flag(CompatMode::Etcd, name) {
            FlagLookup::Known(setting) => Some(of_shape(setting.kind)),
            FlagLookup::EtcdOnly(etcd_flag) => Some(of_shape(etcd_flag.kind)),
            FlagLookup::UnknownExperimental => Some(FlagArity::OptionalValue),
            FlagLookup::Unknown => None,
        },
    }
}

/// Parses the arguments after the program's name. The last occurrence of a flag wins.
pub fn parse(words: &[String]) -> Result<ParsedArgs, FlagError> {
    let mut flags: Vec<(String, String)> = Vec::new();
    let mut config_file = None;
    let mut is_version = false;
    let mut words = words.iter().peekable();
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
            return match word.as_str() {
                "help" => Ok(ParsedArgs::Help),
                "version" => Ok(ParsedArgs::Version),
                _ => Err(FlagError::UnexpectedArgument(word.clone())),
            };
        };
        let (name, written) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (flag, None),
        };
        if name.is_empty() || name.starts_with('-') {
            return Err(FlagError::Syntax(word.clone()));
        }
        let takes = flag_arity(name).ok_or_else(|| FlagError::Unknown(name.to_owned()))?;
        let next_is_switch = words.peek().is_some_and(|next| matches!(next.as_str(), "true" | "false"));
        let next_is_flag = words.peek().is_none_or(|next| next.starts_with('-'));
        let value = match (takes, written) {
            (_, Some(value)) => value,
            (FlagArity::Value, None) => words.next().ok_or_else(|| FlagError::NoValue(name.to_owned()))?.clone(),
            // Go would treat the next argument as a stray one, and etcd would exit. Here it is accepted as the value.
            (FlagArity::Switch, None) if next_is_switch => words.next().cloned().unwrap_or_default(),
            (FlagArity::OptionalValue, None) if !next_is_flag => words.next().cloned().unwrap_or_default(),
            (FlagArity::Switch | FlagArity::OptionalValue, None) => "true".to_owned(),
        };
        if takes == FlagArity::Switch && switch(&value).is_err() {
            return Err(FlagError::InvalidBoolean { name: name.to_owned(), given: value });
        }
        match name {
            // etcd ignores everything after it.
            "help" | "h" => return Ok(ParsedArgs::Help),
            "version" => is_version = switch(&value) == Ok(true),
            "config-file" => config_file = Some(value),
            _ => {
                flags.retain(|(known, _)| known != name);
                flags.push((name.to_owned(), value));
            }
        }
    }
    if is_version { Ok(ParsedArgs::Version) } else { Ok(ParsedArgs::Serve { flags, config_file }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<ParsedArgs, FlagError> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        parse(&words)
    }

    fn flags(line: &str) -> Vec<(String, String)> {
        match parsed(line) {
            Ok(ParsedArgs::Serve { flags, .. }) => flags,
            other => panic!("{line}: {other:?}"),
        }
    }

    fn pair(name: &str, value: &str) -> (String, String) {
        (name.to_owned(), value.to_owned())
    }

    #[test]
    fn values_follow_an_equals_sign_or_a_space() {
        let all = [pair("name", "n1"), pair("data-dir", "/d")];
        for line in ["--name n1 --data-dir /d", "-name=n1 -data-dir=/d", "--name=n1 -data-dir /d"] {
            assert_eq!(flags(line), all, "{line}");
        }
        assert_eq!(flags("--name a --name b"), [pair("name", "b")], "the last one counts");
        assert_eq!(flags("--name= --wal-dir -x"), [pair("name", ""), pair("wal-dir", "-x")]);
    }

    #[test]
    fn switches_accept_an_optional_boolean() {
        assert_eq!(flags("--enable-v2 --name n1"), [pair("enable-v2", "true"), pair("name", "n1")]);
        assert_eq!(flags("--enable-v2 true --pre-vote false"), [pair("enable-v2", "true"), pair("pre-vote", "false")]);
        assert_eq!(flags("--enable-v2=T"), [pair("enable-v2", "T")]);
        let rejected = parsed("--enable-v2=maybe").unwrap_err().to_string();
        assert_eq!(rejected, "invalid boolean value \"maybe\" for -enable-v2: parse error");
    }

    #[test]
    fn experimental_flags_are_accepted_in_every_form() {
        let line = "--experimental-a --experimental-b=1 --experimental-c 2 --name n1 --experimental-d";
        let names: Vec<String> = flags(line).into_iter().map(|(name, value)| format!("{name}={value}")).collect();
        let expected =
            ["experimental-a=true", "experimental-b=1", "experimental-c=2", "name=n1", "experimental-d=true"];
        assert_eq!(names, expected);
    }

    #[test]
    fn errors_match_gos_flag_package() {
        let error_text = |line: &str| parsed(line).unwrap_err().to_string();
        assert_eq!(error_text("--nope"), "flag provided but not defined: -nope");
        assert_eq!(error_text("-nope=1"), "flag provided but not defined: -nope");
        assert_eq!(error_text("--name"), "flag needs an argument: -name");
        assert_eq!(error_text("--=x"), "bad flag syntax: --=x");
        assert_eq!(error_text("---name"), "bad flag syntax: ---name");
        assert_eq!(error_text("--name n1 extra"), "'extra' is not a valid flag");
    }

    #[test]
    fn help_and_version_take_precedence() {
        assert_eq!(parsed("--version"), Ok(ParsedArgs::Version));
        assert_eq!(parsed("-version --name n1"), Ok(ParsedArgs::Version));
        assert_eq!(parsed("-h --nope"), Ok(ParsedArgs::Help));
        assert_eq!(parsed("--name n1 --help"), Ok(ParsedArgs::Help));
    }
}
