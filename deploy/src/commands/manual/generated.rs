//! Generates the references of commands, API and metrics, and fails if a committed one differs.
//!
//! To rewrite them: `cargo build && MERIDIAN_UPDATE=1 cargo test -p meridian manual::generated`.

mod api;
mod commands;
mod markdown;
mod metrics;

use std::path::Path;
use std::{env, fs};

fn check_page(name: &str, generated: &str) {
    let generated = format!("{}\n", generated.trim_end());
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("manual/reference").join(name);
    let committed = fs::read_to_string(&file).unwrap_or_default();
    if committed == generated {
        return; // writing it again would rebuild the program
    }
    if env::var("MERIDIAN_UPDATE").is_ok_and(|value| value == "1") {
        return fs::write(&file, generated).unwrap();
    }
    let difference = committed.lines().zip(generated.lines()).find(|(old, new)| old != new);
    let (old, new) = difference.unwrap_or(("(another number of lines)", ""));
    panic!(
        "{} is out of date; run this test with MERIDIAN_UPDATE=1 to rewrite it\n- {old}\n+ {new}",
        file.display()
    );
}

#[test]
fn the_command_reference_is_up_to_date() {
    check_page("commands.md", &commands::generate_page());
}

#[test]
fn the_api_reference_is_up_to_date() {
    check_page("api.md", &api::generate_page());
}

#[tokio::test]
async fn the_metric_reference_is_up_to_date() {
    if meridian_control_node::sys::platform::read_resident_memory().is_none() {
        return; // the page describes Linux, which has one more metric
    }
    check_page("metrics.md", &metrics::generate_page().await);
}
