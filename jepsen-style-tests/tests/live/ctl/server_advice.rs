//! The commands of `holdfast` that messages advise. A unit test checks those of `holdfastctl`.

use holdfast_jepsen::testbed::process::{command, holdfast_bin};

use super::advised::{quoted_texts, words_of};

#[test]
fn every_advised_command_of_the_server_exists() {
    let server = holdfast_bin();
    let advised: Vec<_> = quoted_texts().into_iter().filter(|(_, text)| text.starts_with("holdfast ")).collect();
    assert!(advised.len() > 3, "{advised:?}");
    for (file, text) in advised {
        // The words before it are parsed, and nothing is executed.
        let ran = command(&server).args(&words_of(&text)[1..]).arg("--help").output().expect("the server starts");
        assert!(ran.status.success(), "{}: `{text}`: {}", file.display(), String::from_utf8_lossy(&ran.stderr));
    }
}
