//! Compares answers of different servers as text, ignoring values that each server chooses itself.

/// Replaces IDs, terms and ports by letters.
pub fn normal(text: &str) -> String {
    let mut text = without_own_leader_id(text);
    for (name, placeholder) in [("cluster_id", "C"), ("member_id", "M"), ("raft_term", "T")] {
        text = replace_digits(&text, &format!("\"{name}\":\""), placeholder);
    }
    text = replace_digits(&text, "http://127.0.0.1:", "P");
    // IDs chosen by a server are long; those chosen by clients in these tests are short.
    for name in ["ID", "lease", "leader", "memberID"] {
        text = replace_if(&text, &format!("\"{name}\":\""), "I", |digits| digits.len() > 9);
    }
    text
}

/// etcd names the leader only from version 3.8 on. The server is the only voter, so any other leader stays in the text.
fn without_own_leader_id(text: &str) -> String {
    let own = text.split(r#""member_id":""#).nth(1).and_then(|rest| rest.split('"').next()).unwrap_or_default();
    text.replace(&format!(r#","leader_id":"{own}""#), "")
}

fn replace_digits(text: &str, after: &str, with: &str) -> String {
    replace_if(text, after, with, |digits| !digits.is_empty())
}

fn replace_if(text: &str, after: &str, with: &str, is_meant: impl Fn(&str) -> bool) -> String {
    let mut parts = text.split(after);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(part.len());
        let (digits, rest) = part.split_at(end);
        out.push_str(after);
        out.push_str(if is_meant(digits) { with } else { digits });
        out.push_str(rest);
    }
    out
}

/// Whether a text matches `expected`, where `<any>` matches anything.
pub fn is_like(text: &str, expected: &str) -> bool {
    let mut parts = expected.split("<any>");
    let Some(mut rest) = text.strip_prefix(parts.next().unwrap_or_default()) else { return false };
    let parts: Vec<&str> = parts.collect();
    let Some((last, between)) = parts.split_last() else { return rest.is_empty() };
    for part in between {
        let Some((_, behind)) = rest.split_once(part) else { return false };
        rest = behind;
    }
    rest.ends_with(last)
}

#[test]
fn server_chosen_values_are_not_compared() {
    let header =
        r#"{"cluster_id":"12","member_id":"3","revision":"2","raft_term":"1"},"ID":"77","lease":"7668682366889361456""#;
    let expected = r#"{"cluster_id":"C","member_id":"M","revision":"2","raft_term":"T"},"ID":"77","lease":"I""#;
    assert_eq!(normal(header), expected);
    assert_eq!(normal("[\"http://127.0.0.1:2379\"]"), "[\"http://127.0.0.1:P\"]");
}

#[test]
fn only_the_server_itself_is_accepted_as_the_leader() {
    assert_eq!(normal(r#"{"member_id":"3","leader_id":"3"}"#), r#"{"member_id":"M"}"#);
    assert_eq!(normal(r#"{"member_id":"3","leader_id":"4"}"#), r#"{"member_id":"M","leader_id":"4"}"#);
}

#[test]
fn any_placeholder_matches_any_text() {
    assert!(is_like("abc", "abc") && !is_like("abcd", "abc") && !is_like("ab", "abc"));
    assert!(is_like("a-x-b-y-c", "a<any>b<any>c") && is_like("abc", "a<any>c"));
    assert!(!is_like("abd", "a<any>c") && !is_like("xabc", "a<any>c"));
}
