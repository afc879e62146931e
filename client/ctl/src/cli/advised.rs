//! For tests: finds the commands that messages advise, in the source of the server and of the clients.

use std::path::{Path, PathBuf};

const FOLDERS: [&str; 6] = ["proto/src", "node/src", "node/crates", "client/src", "client/admin/src", "client/ctl/src"];
/// Takes the place of what an operator or a message fills in.
pub(crate) const VALUE: &str = "1";

/// Tests of two crates include this file, and their folders have different depths.
fn workspace_root() -> &'static Path {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    folders.find(|folder| folder.join("Cargo.lock").is_file()).expect("a workspace")
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let files = paths.flat_map(|path| if path.is_dir() { rust_files(&path) } else { vec![path] });
    files.filter(|file| file.extension().is_some_and(|it| it == "rs") && !file.ends_with("tests.rs")).collect()
}

/// The texts in backticks outside of comments and tests, each with its file.
pub(crate) fn quoted_texts() -> Vec<(PathBuf, String)> {
    let of_file = |file: PathBuf| {
        let source = std::fs::read_to_string(&file).expect("a source file");
        let shipped = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let code: Vec<&str> = shipped.lines().map(str::trim).filter(|line| !line.starts_with("//")).collect();
        let code = code.join("\n").replace("\\\n", "");
        let quoted = code.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
        quoted.map(|text| (file.clone(), text.to_owned())).collect::<Vec<_>>()
    };
    FOLDERS.iter().flat_map(|folder| rust_files(&workspace_root().join(folder))).flat_map(of_file).collect()
}

/// The words of a command, with [`VALUE`] for `<a file>`, `{name}` and `NAME`.
pub(crate) fn words_of(command: &str) -> Vec<String> {
    let outside: Vec<&str> = command.split(['<', '>', '{', '}']).step_by(2).collect();
    let filled = outside.join(VALUE);
    let is_placeholder = |word: &str| word.chars().all(|letter| letter.is_ascii_uppercase());
    filled.split_whitespace().map(|word| if is_placeholder(word) { VALUE } else { word }.to_owned()).collect()
}
