//! Measures purges in an edge with a million small stored responses, and their effect on hits.
//!
//! `cargo bench -p meridian-edge-cache --bench purging`. Each row shows an operation, the number of runs,
//! and the median, the 99th percentile and the maximum of their times.

#![expect(
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a benchmark reads the clock and prints its results"
)]

use std::collections::HashMap;
use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_edge_cache::purge::epochs::{EpochLimits, Epochs, PurgeMark, PurgeState};
use meridian_edge_cache::purge::selector::{PurgeStrength, Resource, Selector};

const STORED: usize = 1_000_000;
const LIMITS: EpochLimits = EpochLimits { selectors: 500_000, shards: 256 };

struct Response {
    mark: PurgeMark,
    _body: Bytes,
}

type Store = HashMap<String, Arc<Response>>;

fn target(n: usize) -> String {
    format!("/img/{}/{}/photo-{n}.jpg?w=640", n % 100, n % 10_000)
}

fn resource(target: &str) -> Resource<'_> {
    Resource { site: "shop", host: "", target }
}

fn filled(epochs: &Arc<Epochs>) -> Store {
    let mut store = Store::with_capacity(STORED);
    for n in 0..STORED {
        let tags = ["everything".to_owned(), format!("group-{}", n % 1_000)];
        let mark = PurgeMark::new(
            epochs.stamp().epoch(),
            epochs.hash_tags(tags.iter().map(String::as_str)),
        );
        let response = Response { mark, _body: Bytes::from(vec![0; 64]) };
        store.insert(target(n), Arc::new(response));
    }
    store
}

fn report(what: &str, mut times: Vec<Duration>) {
    times.sort_unstable();
    let at = |share: usize| {
        let index = times.len() * share / 100;
        times.get(index.min(times.len() - 1)).copied().unwrap_or_default()
    };
    let (median, slow, worst) = (at(50), at(99), at(100));
    println!("{what:52} {:>8} x {median:>10.2?} {slow:>10.2?} {worst:>10.2?}", times.len());
}

fn timed(rounds: usize, mut work: impl FnMut(usize)) -> Vec<Duration> {
    let time = |n| {
        let begin = Instant::now();
        work(n);
        begin.elapsed()
    };
    (0..rounds).map(time).collect()
}

fn applying(epochs: &Epochs) {
    println!("applying one purge, {STORED} stored");
    let rounds = 10_000;
    report(
        "all",
        timed(rounds, |_| {
            epochs.apply([Selector::All], PurgeStrength::Hard);
        }),
    );
    report(
        "host",
        timed(rounds, |_| {
            epochs.apply([Selector::Site("shop")], PurgeStrength::Hard);
        }),
    );
    report(
        "tag of every response",
        timed(rounds, |_| {
            epochs.apply([Selector::Tag("everything")], PurgeStrength::Hard);
        }),
    );
    report(
        "tag, a new one each time",
        timed(rounds, |n| {
            epochs.apply([Selector::Tag(&format!("group-{n}"))], PurgeStrength::Soft);
        }),
    );
    report(
        "prefix that matches every path",
        timed(rounds, |_| {
            epochs.apply([Selector::Prefix { site: None, path: "/img/" }], PurgeStrength::Hard);
        }),
    );
    report(
        "prefix, a new one each time",
        timed(rounds, |n| {
            let path = format!("/img/{}/{n}/", n % 100);
            epochs
                .apply([Selector::Prefix { site: Some("shop"), path: &path }], PurgeStrength::Hard);
        }),
    );
    report(
        "url, a new one each time",
        timed(rounds, |n| {
            epochs.apply([Selector::Url(resource(&target(n)))], PurgeStrength::Hard);
        }),
    );
}

/// The average time of one check over all stored responses.
fn check(store: &Store, epochs: &Epochs, want: Option<PurgeState>) -> Duration {
    let targets: Vec<Arc<str>> = (0..STORED).step_by(10).map(|n| target(n).into()).collect();
    let found: Vec<Arc<Response>> = targets.iter().map(|key| Arc::clone(&store[&**key])).collect();
    let begin = Instant::now();
    for (target, response) in targets.iter().zip(&found) {
        let standing = epochs.purge_state(&response.mark, || resource(target));
        assert!(want.is_none_or(|want| black_box(standing) == want));
    }
    begin.elapsed() / u32::try_from(targets.len()).unwrap()
}

fn checking() {
    println!("\nchecking one stored response with two tags, on average over 100000");
    for selectors in [0, 1_000, 100_000] {
        let epochs = Epochs::new(LIMITS, 1);
        let store = filled(&epochs);
        for n in 0..selectors {
            let unmatched = format!("/none/{n}");
            epochs.apply([Selector::Url(resource(&unmatched))], PurgeStrength::Hard);
        }
        epochs.apply([Selector::Prefix { site: None, path: "/video/" }], PurgeStrength::Hard);
        epochs.apply([Selector::Prefix { site: Some("shop"), path: "/css/" }], PurgeStrength::Hard);
        let first = check(&store, &epochs, Some(PurgeState::Current));
        let again = check(&store, &epochs, Some(PurgeState::Current));
        println!(
            "{selectors:>7} purges since it was stored: {first:.0?}; again, none since: {again:.0?}"
        );
    }
    let epochs = Epochs::new(LIMITS, 1);
    let store = filled(&epochs);
    epochs.apply([Selector::Tag("everything")], PurgeStrength::Hard);
    println!("        purged by its tag: {:.0?}", check(&store, &epochs, Some(PurgeState::Purged)));
}

fn sweeping() {
    let epochs = Epochs::new(LIMITS, 1);
    let store = filled(&epochs);
    let catch_up = timed(1, |_| {
        for n in 0..100_000 {
            epochs.apply([Selector::Url(resource(&target(n)))], PurgeStrength::Hard);
        }
    });
    println!("\napplying 100000 purges in a row: {:.2?}", catch_up.iter().sum::<Duration>());
    let swept = timed(1, |_| {
        let sweep = epochs.begin_sweep();
        for (key, response) in &store {
            epochs.update_mark(&response.mark, || resource(key));
        }
        assert_eq!(epochs.end_sweep(sweep, None), 100_000);
    });
    println!(
        "sweeping all stored responses, then forgetting the purges: {:.2?}",
        swept.iter().sum::<Duration>()
    );
}

fn main() {
    let epochs = Epochs::new(LIMITS, 1);
    let _store = filled(&epochs);
    applying(&epochs);
    checking();
    sweeping();
}
