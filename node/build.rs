//! Lists the pages of `docs/` for `admin/console.rs`, which embeds them.

#![allow(clippy::disallowed_methods, reason = "a build script does not run in the simulator")]

use std::path::Path;
use std::{env, fs};

/// Those that problems and events name, and those that their pages link to.
const FOLDERS: [&str; 4] = ["operate", "reference", "runbooks", "start"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut rows = Vec::new();
    for folder in FOLDERS {
        println!("cargo::rerun-if-changed=../docs/{folder}");
        for entry in fs::read_dir(format!("../docs/{folder}"))? {
            let page = format!("{folder}/{}", entry?.file_name().to_string_lossy());
            if page.ends_with(".md") {
                let text = format!(r#"include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/", {page:?}))"#);
                rows.push(format!("({page:?}, {text})"));
            }
        }
    }
    // For reproducible builds.
    rows.sort();
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("docs.rs"), format!("&[{}]", rows.join(",\n")))?)
}
