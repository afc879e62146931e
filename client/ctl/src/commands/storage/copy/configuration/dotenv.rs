//! Reads a `.env` file: lines of `NAME=value`, comments, and values in quotes, which may have several lines.
//!
//! The crate dotenvy would replace `$NAME` by a variable of this process, which changes a password without a word.

use super::{Values, insert};

const BLANKS: [char; 2] = [' ', '\t'];

pub(super) fn parse(text: &str) -> Result<Values, String> {
    let (mut values, mut rest) = (Values::new(), text.trim_start());
    while !rest.is_empty() {
        let at_line =
            |problem: String| format!("line {}: {problem}", text[..text.len() - rest.len()].matches('\n').count() + 1);
        let after = if rest.starts_with('#') {
            split_line(rest).1
        } else {
            let (name, value, after) = assignment(rest).map_err(|problem| at_line(problem.to_owned()))?;
            insert(&mut values, name.to_owned(), value).map_err(at_line)?;
            after
        };
        rest = after.trim_start();
    }
    Ok(values)
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// The name, the value, and the text after them. Errors do not quote the line, which may have a secret.
fn assignment(text: &str) -> Result<(&str, String, &str), &'static str> {
    let (left, _) = split_line(text).0.split_once('=').ok_or("not NAME=value")?;
    let name = left.strip_prefix("export ").unwrap_or(left).trim();
    if name.is_empty() || !name.chars().all(|letter| letter.is_alphanumeric() || "_-./".contains(letter)) {
        return Err("invalid name; use letters, digits and _-./");
    }
    let right = &text[left.len() + 1..];
    let start = right.trim_start_matches(BLANKS);
    let (value, after) = match start.chars().next() {
        Some(quote @ ('"' | '\'')) => quoted(&start[1..], quote)?,
        _ => {
            let (line, after) = split_line(right);
            return Ok((name, without_comment(line).to_owned(), after));
        }
    };
    let (tail, after) = split_line(after);
    if without_comment(tail).is_empty() { Ok((name, value, after)) } else { Err("text after the closing quote") }
}

/// As in a shell, a comment begins with a `#` that follows a blank.
fn without_comment(line: &str) -> &str {
    let start = line.match_indices('#').map(|(at, _)| at).find(|at| line[..*at].ends_with(BLANKS));
    line[..start.unwrap_or(line.len())].trim()
}

/// The value up to the closing quote, and the text after that. Only double quotes have escapes.
fn quoted(text: &str, quote: char) -> Result<(String, &str), &'static str> {
    let (mut value, mut letters) = (String::new(), text.chars());
    while let Some(letter) = letters.next() {
        match letter {
            _ if letter == quote => return Ok((value, letters.as_str())),
            '\\' if quote == '"' => match letters.next() {
                Some('n') => value.push('\n'),
                Some('r') => value.push('\r'),
                Some('t') => value.push('\t'),
                Some(escaped @ ('"' | '\\' | '$')) => value.push(escaped),
                other => value.extend(['\\'].into_iter().chain(other)),
            },
            _ => value.push(letter),
        }
    }
    Err("open quote")
}
