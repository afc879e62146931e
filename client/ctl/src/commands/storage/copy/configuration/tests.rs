//! What each format of a configuration gives as keys.

use super::FileFormat::{Env, Json, Yaml};
use super::*;

fn pairs(format: FileFormat, text: &str) -> Vec<String> {
    format.parse(text).unwrap().iter().map(|(name, value)| format!("{name}={value}")).collect()
}

#[test]
fn json_and_yaml_give_the_same_keys_with_their_spelling() {
    let json = r#"{"db": {"host": "a b", "id": 12345678901234567890123, "opts": {}}, "version": 1.10, "note": null,
        "zones": [1.10, "no", true, {"a": null}], "text": "one\ntwo\n"}"#;
    let yaml = "db:\n  host: a b # comment\n  id: 12345678901234567890123\n  opts: {}\nversion: 1.10\nnote:\n\
                zones: [1.10, no, true, {a: ~}]\ntext: |\n  one\n  two\n";
    let expected = [
        "db/host=a b",
        "db/id=12345678901234567890123",
        "db/opts={}",
        "note=",
        "text=one\ntwo\n",
        "version=1.10",
        r#"zones=[1.10,"no",true,{"a":null}]"#,
    ];
    for (format, text) in [(Json, json), (Yaml, yaml)] {
        assert_eq!(pairs(format, text), expected);
        assert_eq!(pairs(format, &text.replace('\n', "\r\n")), expected);
    }
}

#[test]
fn env_values_are_not_expanded() {
    let text = "# comment\nexport A = one two # comment\nB='$HOME \\n' # comment\n\nC=\"x\\n\\\"y\nz\"\nD=p$w#d=\nE=";
    assert_eq!(pairs(Env, text), ["A=one two", "B=$HOME \\n", "C=x\n\"y\nz", "D=p$w#d=", "E="]);
}

#[test]
fn file_that_would_lose_a_part_is_rejected_with_the_cause() {
    let many: String = (0..=SyncPlan::KEYS_MAX).map(|number| format!("K{number}=\n")).collect();
    let deep = format!(r#"{{"a":{}{}}}"#, "[".repeat(100), "]".repeat(100));
    for (format, text, cause) in [
        (Json, r#"{"a": 1, "a": 2}"#, r#""a" is set twice"#),
        (Json, r#"{"a/b": 1, "a": {"b": 2}}"#, r#""a/b" is set twice"#),
        (Json, "{\"a\": 1}\n{\"b\": 2}", "line 2"),
        (Json, "[1]", "not a map"),
        (Json, "{}", "no keys"),
        (Json, &deep, "levels"),
        (Yaml, "a: 1\na: 2", "line 2"),
        (Yaml, "a: 1\n---\nb: 2", "document"),
        (Yaml, "# nothing", "no keys"),
        (Env, "A=1\n\nA=2", r#"line 3: "A" is set twice"#),
        (Env, "A=1\nB='x\nC=2", "line 2: open quote"),
        (Env, "A='x'y", "after the closing quote"),
        (Env, "A: 1", "not NAME=value"),
        (Env, "A B=1", "invalid name"),
        (Env, &many, "over 10000 keys"),
    ] {
        let problem = format.parse(text).unwrap_err();
        assert!(problem.contains(cause), "{problem}");
    }
}

#[test]
fn name_of_the_file_gives_its_format() {
    let formats = ["a.JSON", "a.yml", "x/.env", ".env.local", "prod.env", "a.jsonl", "env"];
    let expected = [Some(Json), Some(Yaml), Some(Env), Some(Env), Some(Env), None, None];
    assert_eq!(formats.map(|name| FileFormat::of(Path::new(name))), expected);
}
