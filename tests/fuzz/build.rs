//! Copies single items out of files that need the whole edge crate and so cannot be modules here.
//!
//! Relies on rustfmt's layout: a top-level item starts and ends in the first column.

use std::path::{Path};
use std::{env, fs};

const PLAIN_REQUEST: [&str; 4] = ["thread_local!", "const MAX_HEADERS:", "pub fn parse_request(", "fn needs_hyper("];

fn main() {
    copy_items("../../edge/http/src/plain_request.rs", &PLAIN_REQUEST);
    copy_items("../../edge/http/src/http1/writer.rs", &["pub fn has_content_length(", "fn is_decimal("]);
}

/// Writes the items with these beginnings to a file of the same name in `OUT_DIR`.
fn copy_items(path: &str, beginnings: &[&str]) {
    println!("cargo::rerun-if-changed={path}");
    let source = fs::read_to_string(path).unwrap_or_else(|error| panic!("{path}: {error}"));
    let mut items = String::new();
    for beginning in beginnings {
        let is_first = |line: &str| line.trim_start_matches("pub(crate) ").starts_with(beginning);
        let mut lines = source.lines().skip_while(|line| !is_first(line)).peekable();
        assert!(lines.peek().is_some(), "{path} has no `{beginning}`");
        for line in lines {
            items.extend([line, "\n"]);
            if !line.starts_with(' ') && line.ends_with(['}', ';']) {
                break;
            }
        }
    }
    let name = Path::new(path).file_name().unwrap();
    fs::write(Path::new(&env::var("OUT_DIR").unwrap()).join(name), items).unwrap();
}
