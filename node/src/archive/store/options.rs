//! The options file of an object store.

/// Line number, name in lower case, and value.
pub(super) type StoreOption = (usize, String, String);

/// Lines of `NAME=value`, as in the environment files of systemd and shells. Those after a line `[PREFIX]` count only
/// for a `url` at or below that prefix, because the archive of another region may need another login.
pub(super) fn parse_options(text: &str, url: &str) -> Result<Vec<StoreOption>, String> {
    let lines = (1..).zip(text.lines().flat_map(|line| line.split('\r')).map(str::trim));
    let (mut options, mut is_for_url) = (Vec::new(), true);
    for (number, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        if let Some(prefix) = without_comment(line).strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            // Such as `[default]` of another program's file, which would hide all lines after it.
            if !prefix.contains('/') {
                return Err(format!("invalid options file: line {number} is not a URL like [s3://bucket]"));
            }
            let rest = url.strip_prefix(prefix.trim().trim_end_matches('/'));
            is_for_url = rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
            continue;
        }
        let pair = line.trim_start_matches("export ").split_once('=');
        let (name, value) = pair.ok_or_else(|| format!("invalid options file: line {number} is not NAME=value"))?;
        let value = unquoted(value).ok_or_else(|| format!("invalid options file: line {number} has an open quote"))?;
        if [name, value].iter().any(|text| text.contains(char::REPLACEMENT_CHARACTER)) {
            return Err(format!("invalid options file: line {number} is not UTF-8; save it as UTF-8"));
        }
        options.extend(is_for_url.then(|| (number, name.trim().to_ascii_lowercase(), value.to_owned())));
    }
    Ok(options)
}

/// As in a shell, a comment begins with a `#` that follows a space.
fn without_comment(text: &str) -> &str {
    let start = text.match_indices('#').map(|(at, _)| at).find(|at| text[..*at].ends_with(char::is_whitespace));
    text[..start.unwrap_or(text.len())].trim()
}

/// A value without its quotes and its comment. Unlike in a shell, `$` and `\` are plain, because secrets and JSON have
/// them.
fn unquoted(value: &str) -> Option<&str> {
    let Some(quote) = value.trim_start().chars().next().filter(|first| matches!(first, '"' | '\'')) else {
        return Some(without_comment(value));
    };
    let rest = &value.trim_start()[1..];
    let (end, _) = rest.match_indices(quote).find(|(at, _)| without_comment(&rest[at + 1..]).is_empty())?;
    Some(&rest[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_count_only_for_their_urls() {
        let text = "a=all\n[s3://west/]\na=west\n[s3://east/kv]\na=east";
        let values = |url| parse_options(text, url).unwrap().into_iter().map(|(.., value)| value).collect::<Vec<_>>();
        assert_eq!([values("s3://west/kv"), values("s3://east/kv")], [["all", "west"], ["all", "east"]]);
        assert_eq!([values("s3://western"), values("s3://east")], [["all"], ["all"]]);
    }
}
