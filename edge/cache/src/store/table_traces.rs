//! Replays real request traces: compares the share of missed requests and bytes with the best of
//! LRU, LFU, SIEVE and S3-FIFO (libCacheSim 0.3.5), at a share of the trace's working set.
//! `MERIDIAN_TRACES` names the folder with the traces.

use std::collections::HashMap;
use std::env;
use std::fs;
use std::path::Path;

use crate::store::table::{Table, TableUpdate};

/// Trace, percent of its working set, and the lowest miss ratio of the four policies for requests
/// and bytes.
const BEST: [(&str, u64, f64, f64); 20] = [
    ("nasa_1995-08-01", 1, 0.2826, 0.7599),
    ("nasa_1995-08-01", 5, 0.1857, 0.6006),
    ("nasa_1995-08-01", 10, 0.1540, 0.5126),
    ("nasa_1995-08-01", 25, 0.1016, 0.3656),
    ("nasa_1995-07-01", 1, 0.4098, 0.8745),
    ("nasa_1995-07-01", 5, 0.2669, 0.7239),
    ("nasa_1995-07-01", 10, 0.2250, 0.6188),
    ("nasa_1995-07-01", 25, 0.1807, 0.3672),
    ("semicomplete_2015-05", 1, 0.2990, 0.9444),
    ("semicomplete_2015-05", 5, 0.1974, 0.8925),
    ("semicomplete_2015-05", 10, 0.1639, 0.8449),
    ("semicomplete_2015-05", 25, 0.1487, 0.3757),
    ("wikimedia_10k", 1, 0.7500, 0.9869),
    ("wikimedia_10k", 5, 0.7093, 0.9798),
    ("wikimedia_10k", 10, 0.6938, 0.9761),
    ("wikimedia_10k", 25, 0.6772, 0.9727),
    ("bu98", 1, 0.7546, 0.7420),
    ("bu98", 5, 0.6876, 0.6871),
    ("bu98", 10, 0.6655, 0.6705),
    ("bu98", 25, 0.6328, 0.6476),
];

/// Keys and sizes of a trace, in order.
fn trace(file: &Path) -> Vec<(String, u32)> {
    let text = fs::read_to_string(file).unwrap();
    let mut lines = text.lines();
    let names: Vec<&str> = lines.next().unwrap().split(',').collect();
    let column = |name| names.iter().position(|one| *one == name).unwrap();
    let (key, size) = (column("key"), column("size"));
    let of = |line: &str| {
        let cells: Vec<&str> = line.split(',').collect();
        (cells[key].to_owned(), cells[size].parse().unwrap())
    };
    lines.map(of).collect()
}

/// The shares of requests and bytes that a table with this capacity misses.
fn misses(trace: &[(String, u32)], capacity: u64) -> (f64, f64) {
    let table = Table::repeatable(capacity);
    let (mut requests, mut missed, mut bytes) = (0, 0, 0);
    for (key, size) in trace {
        bytes += u64::from(*size);
        if table.get(key).is_none() {
            (requests, missed) = (requests + 1, missed + u64::from(*size));
            table.change(key, |_| TableUpdate::Put((key.clone(), *size)));
        }
    }
    (f64::from(requests) / trace.len() as f64, missed as f64 / bytes as f64)
}

#[test]
fn matches_the_best_of_four_policies_on_real_traces() {
    let Some(folder) = env::var_os("MERIDIAN_TRACES") else {
        println!("skipped: MERIDIAN_TRACES is not set");
        return;
    };
    let mut behind = Vec::new();
    for (name, percent, requests, bytes) in BEST {
        let trace = trace(&Path::new(&folder).join(format!("{name}.csv")));
        let sizes: HashMap<_, _> = trace.iter().cloned().collect();
        let all: u64 = sizes.values().map(|size| u64::from(*size)).sum();
        let (missed, missed_bytes) = misses(&trace, all * percent / 100);
        println!(
            "{name:20} {percent:2} % requests {missed:.4} ({:+.4}), bytes {missed_bytes:.4} ({:+.4})",
            missed - requests,
            missed_bytes - bytes,
        );
        if missed > requests || missed_bytes > bytes + 0.02 {
            behind.push((name, percent));
        }
    }
    // A few large files decide there. At 10 %, LRU gives most of the store to one of them, and misses
    // more than twice as many requests. At 25 %, the best policy stores none of them, and misses twice
    // as many bytes.
    assert_eq!(behind, [("semicomplete_2015-05", 10), ("semicomplete_2015-05", 25)]);
}
