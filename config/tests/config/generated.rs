//! Generates the reference page, the example files and the JSON Schemas from the doc comments of
//! the configuration structs, and tests what they state. To rewrite the files:
//! `MERIDIAN_UPDATE=1 cargo test -p meridian-config generated`.
//!
//! The doc comment of a field is Markdown for users. In that of a table, a leading ``See [`Type`].``
//! inserts the doc comment of that struct. These lines may follow, each on one line:
//!
//! | line | when |
//! | --- | --- |
//! | `Range: 1MiB to 1TiB.` | a check limits the value; also `at most B`, `above A, at most B`, `one of A, B` |
//! | ``Default: `"7d"`.`` | an `Option` has a default that is applied later; it may also be prose |
//! | ``Default: `A` with profile `cdn`, `B` with `rfc`.`` | the same, by profile; a test of the edge compares it |
//! | ``Example: `"fra-1"` `` | the key has no default, or the default is empty |
//!
//! Types, other defaults and reloading come from the code.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a panic is a test's verdict"
)]

use std::path::Path;
use std::{env, fs};

mod claims;
mod example;
pub(crate) mod keys;
mod reference;
mod schema;
mod source;
mod wrap;

use crate::generated::keys::{FILES, find_site};

/// The content of each generated file, by its path from the root of the repository.
fn generate_files() -> Vec<(String, String)> {
    let mut all = vec![
        ("deploy/manual/reference/configuration.md".to_owned(), reference::write_page()),
        ("config/schema/site.json".to_owned(), schema::write_site_schema(find_site())),
    ];
    for file in FILES.iter() {
        all.push((format!("config/examples/{}.toml", file.role), example::write_example(file)));
        all.push((format!("config/schema/{}.json", file.role), schema::write_schema(file)));
    }
    all
}

#[test]
fn generated_files_are_up_to_date() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut outdated = generate_files();
    outdated.retain(|(path, text)| fs::read_to_string(root.join(path)).ok().as_ref() != Some(text));
    if env::var("MERIDIAN_UPDATE").is_ok_and(|value| value == "1") {
        for (path, text) in outdated.drain(..) {
            fs::write(root.join(path), text).unwrap();
        }
    }
    let paths: Vec<_> = outdated.iter().map(|(path, _)| path).collect();
    assert!(paths.is_empty(), "out of date: {paths:?}; run this test with MERIDIAN_UPDATE=1");
}
