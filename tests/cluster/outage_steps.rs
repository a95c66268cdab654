//! In an origin outage, no step of an operator loses a page or brings a removed one back.
//!
//! - [`case`] clusters and steps, and how a seed selects them
//! - [`pages`] the site, and what a client may get for each page
//! - [`nodes`] the processes · [`player`] takes the steps, with a client running
//! - [`sequences`] fixed cases · [`variant`] a handover that ignores purges
//! - [`copies`] a handover destroys none, and those that stay bring no page back
//! - [`report`] `meridian outage` after such steps

mod case;
mod copies;
mod nodes;
mod pages;
mod player;
mod report;
mod sequences;
mod variant;

use std::env;

use meridian_tests::size::choose_size;

use crate::outage_steps::case::Case;
use crate::outage_steps::player::play_case;

fn read_setting(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap())
}

fn list_cases() -> Vec<Case> {
    if let Ok(text) = env::var("MERIDIAN_OUTAGE_CASE") {
        return vec![serde_json::from_str(&text).unwrap()];
    }
    let seed = read_setting("MERIDIAN_FUZZ_SEED").unwrap_or(1);
    let count = read_setting("MERIDIAN_FUZZ_CASES").unwrap_or(choose_size(2, 16));
    eprintln!("MERIDIAN_FUZZ_SEED={seed}");
    (1..=count).map(|number| Case::generate(seed, number)).collect()
}

#[tokio::test]
async fn generated_steps_keep_every_page() {
    let mut failures = 0;
    for case in list_cases() {
        if let Err(report) = play_case(&case).await {
            eprintln!("{report}");
            failures += 1;
        }
    }
    assert_eq!(failures, 0, "the output describes each failed case");
}
