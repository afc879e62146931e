//! Text from the cluster, made safe for a terminal and for programs that read lines.

use holdfast_proto::text::is_interpreted;

/// Escapes line breaks and other control characters, and those that reorder the text around them. Tabs stay.
pub(crate) fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_interpreted(letter) && letter != '\t' {
            shown.extend(letter.escape_default());
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// Escapes all that is invisible, and quotes. A joiner stays after a character beyond ASCII: emoji and Persian need it.
pub(crate) fn escaped(text: &str) -> String {
    const JOINERS: [char; 2] = ['\u{200c}', '\u{200d}'];
    let escape = |piece: &str| match piece.strip_suffix(JOINERS) {
        Some(before) if before.ends_with(|letter: char| !letter.is_ascii()) => {
            format!("{}{}", before.escape_debug(), &piece[before.len()..])
        }
        _ => piece.escape_debug().to_string(),
    };
    text.split_inclusive(JOINERS).map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_escapes_only_what_a_terminal_interprets() {
        assert_eq!(printable("a\x1b[2J\r\n\u{9b}\u{202e}"), r"a\u{1b}[2J\r\n\u{9b}\u{202e}");
        let plain = r#"grün "it's" \n"#;
        assert_eq!(printable(plain), plain);
    }

    #[test]
    fn joiners_are_escaped_only_where_they_would_hide() {
        let joined = "👩\u{200d}💻 می\u{200c}خواهم";
        assert_eq!(escaped(joined), joined);
        assert_eq!(escaped("a\u{200d}b\n"), r"a\u{200d}b\n");
    }
}
