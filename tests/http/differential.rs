//! A seeded differential test: a cluster answers like one edge.
//!
//! It has no model of caching. It plays one generated [`case`] against several deployments, each
//! with its own [`origin`], and compares what clients and origins receive.
//!
//! - **Control:** two single edges agree.
//! - **A:** peers, shields, a front door and a disk change neither responses nor origin requests.
//! - **B:** a rule for clients' headers changes only those headers, also after a purge.
//! - **C:** after a site change, a warm cache answers like one that never had the old site.
//! - **D:** the fast path answers like the full path.
//!
//! Sites are drawn from `differential/samples.toml`, which must have a value or an exemption for
//! every key of the schema. Each difference in [`allowed`] needs its reason in
//! `deploy/manual/internals/hops.md`.
//!
//! No result depends on time: a response is either fresh for an hour, or expired when it arrives.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `MERIDIAN_FUZZ_CASES` | the number of sites; by default, enough to draw every sample |
//! | `MERIDIAN_FUZZ_SEED` | other sites; default 1 |
//! | `MERIDIAN_FUZZ_CASE` | runs only the sites with these numbers, such as `7,12` |
//! | `MERIDIAN_FUZZ_LIST` | if set, prints a transcript for every kind of difference |

mod allowed;
mod case;
mod compare;
pub(crate) mod dice;
mod first_guest;
mod keys;
mod message;
mod nodes;
mod origin;
mod page;
mod paths;
mod player;
mod report;
mod run;
mod samples;
mod script;
mod site;
mod topology;
mod variants;

use crate::differential::case::count_cases_per_cycle;
use crate::differential::run::run_cases;

pub(crate) fn read_setting(name: &str) -> Option<usize> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

#[tokio::test]
async fn generated_sites_keep_all_properties() {
    let seed = read_setting("MERIDIAN_FUZZ_SEED").unwrap_or(1);
    let cycle = count_cases_per_cycle();
    let replayed = std::env::var("MERIDIAN_FUZZ_CASE").ok();
    let numbers: Vec<usize> = match &replayed {
        Some(list) => list.split(',').map(|number| number.parse().unwrap()).collect(),
        None => (0..read_setting("MERIDIAN_FUZZ_CASES").unwrap_or(cycle)).collect(),
    };
    let report = run_cases(seed, &numbers).await;
    assert!(report.list_kinds().is_empty(), "{report}");
    if replayed.is_none() && numbers.len() >= cycle {
        assert!(report.list_missing().is_empty(), "never occurred: {:?}", report.list_missing());
    }
    println!("{report}");
}
