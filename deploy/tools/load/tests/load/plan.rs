//! Compares plans for real traces with an independent simulator (libCacheSim 0.3.5).
//! `MERIDIAN_TRACES` names the folder with the traces.

#![expect(clippy::unwrap_used, reason = "a failing helper of a test fails the test")]

use std::num::NonZeroU8;
use std::path::PathBuf;

use meridian_load::plan::results::{HitRatios, Plan};
use meridian_load::plan::{MAX_REQUESTS, MemorySize, Options, Scope, plan_capacity};
use meridian_load::policies::Policy;
use meridian_load::region_shares::RegionShares;

fn trace(name: &str) -> Option<PathBuf> {
    let folder = std::env::var_os("MERIDIAN_TRACES").map(PathBuf::from);
    if folder.is_none() {
        eprintln!("skipped: MERIDIAN_TRACES is not set");
    }
    folder.map(|folder| folder.join(name))
}

fn options(trace: PathBuf, policies: &[Policy], memory: &[u64]) -> Options {
    Options {
        traces: vec![trace],
        policies: policies.to_vec(),
        memory: memory.iter().copied().map(MemorySize::Amount).collect(),
        goal: Some(0.5),
        scope: Scope::Json,
        shares: RegionShares::default(),
        edges: NonZeroU8::MIN,
        shield: None,
        disk: Vec::new(),
        size: None,
        overhead: 0,
        max_requests: MAX_REQUESTS,
        ttl: None,
        site: None,
    }
}

/// Miss ratios of a policy with this memory: requests, and bytes if sizes are known.
fn missed(plan: &Plan, policy: &str, memory: u64) -> (f64, f64) {
    let curve = plan.total.curves.iter().find(|curve| curve.policy == policy).unwrap();
    let point = curve.points.iter().find(|point| point.memory == memory).unwrap();
    let HitRatios { hit_ratio, byte_hit_ratio } = point.ratios;
    (1.0 - hit_ratio, 1.0 - byte_hit_ratio.unwrap_or(hit_ratio))
}

/// Miss ratios of requests and bytes.
type Missed = (f64, f64);

/// Trace, memory, LRU, SIEVE, and the bound.
const SIZED: [(&str, u64, Missed, Missed, Missed); 15] = [
    ("bu98.csv", 3_042_136, (0.79069, 0.75497), (0.77294, 0.74195), (0.62037, 0.66234)),
    ("bu98.csv", 15_210_679, (0.73025, 0.71256), (0.68757, 0.68712), (0.60071, 0.62665)),
    ("bu98.csv", 30_421_358, (0.70169, 0.69217), (0.66552, 0.67051), (0.60071, 0.62665)),
    ("nasa_1995-07-01.csv", 382_736, (0.71946, 0.90798), (0.63896, 0.88811), (0.25542, 0.69069)),
    ("nasa_1995-07-01.csv", 1_913_679, (0.48919, 0.7683), (0.35999, 0.73554), (0.1459, 0.47466)),
    ("nasa_1995-07-01.csv", 3_827_359, (0.3516, 0.63027), (0.28841, 0.61878), (0.11578, 0.36034)),
    ("nasa_1995-08-01.csv", 1_093_593, (0.47345, 0.83296), (0.40752, 0.80806), (0.15358, 0.61353)),
    ("nasa_1995-08-01.csv", 5_467_966, (0.27362, 0.66109), (0.20363, 0.61074), (0.08243, 0.42899)),
    ("nasa_1995-08-01.csv", 10_935_931, (0.19593, 0.55634), (0.16027, 0.51325), (0.06781, 0.33826)),
    (
        "semicomplete_2015-05.csv",
        5_612_777,
        (0.40325, 0.94935),
        (0.36487, 0.9455),
        (0.17514, 0.76579),
    ),
    (
        "semicomplete_2015-05.csv",
        28_063_886,
        (0.25801, 0.89364),
        (0.25188, 0.89314),
        (0.14835, 0.53332),
    ),
    (
        "semicomplete_2015-05.csv",
        56_127_772,
        (0.39153, 0.8481),
        (0.36089, 0.8449),
        (0.1461, 0.39231),
    ),
    ("wikimedia_10k.csv", 3_641_885, (0.8626, 0.99148), (0.7699, 0.98744), (0.6504, 0.95663)),
    ("wikimedia_10k.csv", 18_209_424, (0.7912, 0.98662), (0.7298, 0.9839), (0.6504, 0.95663)),
    ("wikimedia_10k.csv", 36_418_848, (0.7454, 0.98006), (0.7037, 0.97807), (0.6504, 0.95663)),
];

/// Allowed difference from the reference.
const NEAR: f64 = 0.0005;

#[test]
fn lru_sieve_and_the_bound_match_the_reference() {
    let step = if std::env::var_os("MERIDIAN_TEST_FULL_SIZE").is_some() { 1 } else { 6 };
    for (name, memory, lru, sieve, bound) in SIZED.into_iter().step_by(step) {
        let Some(file) = trace(name) else { return };
        let plan =
            plan_capacity(&options(file, &[Policy::Lru, Policy::Sieve], &[memory]), &drop).unwrap();
        for (policy, want) in [("lru", lru), ("sieve", sieve), ("bound", bound)] {
            let found = missed(&plan, policy, memory);
            let off = (found.0 - want.0).abs().max((found.1 - want.1).abs());
            assert!(off < NEAR, "{name}, {memory}, {policy}: {found:?}, not {want:?}");
        }
    }
}

/// Memory, and GDSF's miss ratios for requests and bytes.
const BY_SIZE: [(&str, u64, (f64, f64)); 4] = [
    ("nasa_1995-07-01.csv", 382_736, (0.3443, 0.8647)),
    ("nasa_1995-08-01.csv", 1_093_593, (0.2159, 0.7972)),
    ("nasa_1995-08-01.csv", 10_935_931, (0.0896, 0.5322)),
    ("semicomplete_2015-05.csv", 56_127_772, (0.1495, 0.8670)),
];

#[test]
fn gdsf_rejects_objects_with_low_scores() {
    for (name, memory, want) in BY_SIZE {
        let Some(file) = trace(name) else { return };
        let plan = plan_capacity(&options(file, &[Policy::Gdsf], &[memory]), &drop).unwrap();
        let found = missed(&plan, "gdsf", memory);
        let off = (found.0 - want.0).abs().max((found.1 - want.1).abs());
        assert!(off < NEAR, "{name}, {memory}: {found:?}, not {want:?}");
    }
}

/// Memory in objects, LRU, SIEVE, S3-FIFO, W-TinyLFU with exact counts, and Belady's optimum.
const UNSIZED: [(u64, [f64; 5]); 3] = [
    (138, [0.60209, 0.59653, 0.58962, 0.64649, 0.41422]),
    (688, [0.3998, 0.36446, 0.35197, 0.37509, 0.25316]),
    (1_376, [0.31508, 0.28316, 0.27881, 0.29228, 0.19959]),
];

#[test]
fn predictions_match_for_objects_of_equal_size() {
    let Some(file) = trace("web12.csv") else { return };
    let policies = [Policy::Lru, Policy::Sieve, Policy::S3Fifo, Policy::WTinyLfu];
    let plan = plan_capacity(&options(file, &policies, &UNSIZED.map(|(memory, _)| memory)), &drop)
        .unwrap();
    // Papers and programs interpret the last two policies differently.
    let near =
        [("lru", NEAR), ("sieve", NEAR), ("s3-fifo", 0.01), ("w-tiny-lfu", 0.03), ("bound", NEAR)];
    for (memory, wanted) in UNSIZED {
        for ((policy, near), want) in near.into_iter().zip(wanted) {
            let (found, _) = missed(&plan, policy, memory);
            assert!((found - want).abs() < near, "{memory}, {policy}: {found}, not {want}");
        }
    }
}

#[test]
fn samples_are_close_to_the_whole_trace_at_scale() {
    let Some(file) = trace("web12.csv") else { return };
    let memory = [688, 1_376, 3_439];
    let whole = options(file, &[Policy::Lru, Policy::S3Fifo], &memory);
    let part = Options { max_requests: 30_000, ..whole.clone() };
    let (whole, part) =
        (plan_capacity(&whole, &drop).unwrap(), plan_capacity(&part, &drop).unwrap());
    assert!(part.sampled.unwrap() <= 0.5 && whole.sampled.is_none());
    for policy in ["lru", "s3-fifo", "bound"] {
        for memory in memory {
            let (all, some) = (missed(&whole, policy, memory).0, missed(&part, policy, memory).0);
            assert!((all - some).abs() < 0.03, "{policy}, {memory}: {some}, not {all}");
        }
    }
}
