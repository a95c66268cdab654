//! A seeded model test of privacy: generated sites, pages and clients against real processes.
//!
//! The test models the world around the edge, and not the edge. A [`case`] is one [`page`] over a
//! few steps. Between them it changes, closes, vanishes, turns personal or fails, while visitors,
//! users and bots request it. The [`origin`] marks each of its responses, so the [`oracle`] can tell
//! where each part of a client's response was made. It checks seven properties:
//!
//! 1. **Provenance:** the origin would have sent each part to this client, and it is not too old.
//!    A user gets a guest's response, and anyone a user's or an error, only where the manual says so.
//! 2. **Access:** the site admits the client to the resource that the origin really read.
//! 3. **Withdrawal:** after an anonymous client was refused, no older version returns.
//! 4. **Cookies:** each reaches exactly its client.
//! 5. **Disk:** no file has a personal page or a credential.
//! 6. **Availability:** a public page survives an outage, despite bots and logins.
//! 7. **Rehearsals** leave no mark in other responses.
//!
//! A refusal, a 5xx or a timeout is never a leak, so the speed of the machine does not matter.
//! Instead, a run fails unless the basic outcomes in [`report`] have occurred. The full size goes on
//! until every feature and every outcome has.
//!
//! Many sites share a front door, an edge and the [`site::Tiers`] behind it: a shield, a peer in its
//! region, or both. The edges then restart, and the cases of some sites go on against their disks.
//! Those of some others go on while the peer is dead, or else the shield is frozen.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `MERIDIAN_FUZZ_CASES` | the min number of cases; default [`CASES`] at full size, else half of those |
//! | `MERIDIAN_FUZZ_SEED` | other sites and cases; default 1 |
//! | `MERIDIAN_FUZZ_CASE` | runs only the case with this number, and prints its transcript |
//! | `MERIDIAN_FUZZ_LIST` | if set, prints all failing cases, and a transcript for each kind |
//!
//! # Adding a feature
//! 1. Add a variant to [`site::Action`] or [`site::Condition`], with its TOML. The compiler then
//!    asks for its effect in [`effective`]. Take that from the manual, not from the edge's code.
//! 2. Add a row to [`generate::features`]. From then on a run at full size fails if no request met
//!    such a rule.
//! 3. If it needs new request headers or origin responses, extend [`generate`] and [`page`].
//! 4. If it has an outcome of its own, add that to [`report`].

mod auth;
mod buckets;
mod case;
mod client;
mod effective;
mod generate;
mod history;
mod nodes;
mod oracle;
mod origin;
mod page;
mod player;
mod report;
mod request;
mod response;
mod run;
mod site;
mod url;
mod variants;
mod world;

use meridian_tests::size::choose_size;

use crate::privacy::report::Report;
use crate::privacy::run::{Sabotage, create_report, read_setting, replay_cases, run_until};

/// The min number of cases at full size.
const CASES: u64 = 400;

#[tokio::test]
async fn generated_cases_keep_all_properties() {
    let mut report = create_report();
    if let Some(case) = read_setting("MERIDIAN_FUZZ_CASE") {
        replay_cases(&[case], Sabotage::NONE, &mut report).await;
        assert!(!report.has_violations(), "{report}");
        return println!("{}", report.first_transcript);
    }
    // The sample has the same sites and tiers, with every second case.
    let sample =
        Sabotage { is_relevant: |_, case| case.number.is_multiple_of(2), ..Sabotage::NONE };
    let (cases, selection) = match read_setting("MERIDIAN_FUZZ_CASES") {
        Some(cases) => (cases, Sabotage::NONE),
        None => choose_size((CASES / 2, sample), (CASES, Sabotage::NONE)),
    };
    let is_complete = |report: &Report| report.has_violations() || report.list_missing().is_empty();
    run_until(cases, selection, &mut report, is_complete).await;
    assert!(!report.has_violations(), "{report}");
    assert!(is_complete(&report), "never occurred: {:?}\n{report}", report.list_missing());
    println!("{report}");
}
