//! The texts of each demo that do not depend on its measurements.

use clap::ValueEnum;

use crate::args::DemoName;

#[derive(Debug)]
pub(crate) struct Story {
    /// What `--broken` turns off.
    pub(crate) protection: &'static str,
    /// Titles of the runs with and without it. `None` if one run makes its own comparison.
    pub(crate) columns: Option<[&'static str; 2]>,
    /// Printed only if all checks pass, like `next`.
    pub(crate) lesson: &'static str,
    pub(crate) next: &'static str,
}

/// The name on the command line, and the description from the help text.
pub(crate) fn describe_demo(name: DemoName) -> [String; 2] {
    let value = name.to_possible_value().unwrap_or_default();
    [value.get_name().to_owned(), value.get_help().map(ToString::to_string).unwrap_or_default()]
}

pub(crate) fn select_story(name: DemoName) -> Story {
    match name {
        DemoName::Outage => Story {
            protection: "stale responses and the circuit breaker",
            columns: Some(["protected", "unprotected"]),
            lesson: "Stale copies keep cached pages up, and a breaker lets the others fail fast.",
            next: "test your own site with `meridian demo outage URL`",
        },
        DemoName::SlowOrigin => Story {
            protection: "the limits on origin requests",
            columns: Some(["with limits", "no limits"]),
            lesson: "Limits keep a crowd away from a slow origin. Cached pages do not wait.",
            next: "size the limit for your origin; see `meridian help origin.max_requests`",
        },
        DemoName::Flapping => Story {
            protection: "the circuit breaker",
            columns: Some(["with breaker", "no breaker"]),
            lesson: "A breaker spares a failing origin, but refuses some requests as it recovers.",
            next: "to tune the breaker, see `meridian help outages#circuit-breaker`",
        },
        DemoName::RetryStorm => Story {
            protection: "the retry budget of the second run",
            columns: None,
            lesson: "Retries multiply the load on a failing origin, unless they are limited.",
            next: "keep budget and breaker on; see `meridian help outages#when-an-origin-fails`",
        },
        DemoName::Herd => Story {
            protection: "the cache and its request collapsing",
            columns: Some(["with cache", "cache bypassed"]),
            lesson: "If clients share one fetch, a crowd costs the origin one request per edge.",
            next: "find the pages that bypass your cache with `meridian traffic misses`",
        },
        DemoName::LostReply => Story {
            protection: "idempotency keys: the edges remove them",
            columns: None,
            lesson: "A lost reply looks like a lost request, so only a retry with a key is safe.",
            next: "send an Idempotency-Key with each order; see `meridian help origin-server`",
        },
        DemoName::StalePurge => Story {
            protection: "the purge (another URL is purged)",
            columns: Some(["purged", "not purged"]),
            lesson: "A purge covers fetches in flight, but reaches a cut-off edge only later.",
            next: "to wait for every edge, use `meridian purge URL --wait effective`",
        },
        DemoName::Partition => Story {
            protection: "the right modes: cp and ap are swapped",
            columns: None,
            lesson: "In a partition, cp pays with refusals, and ap with stale reads and conflicts.",
            next: "to choose between cp and ap, see `meridian help control-plane`",
        },
        DemoName::Release => Story {
            protection: "purges (the edges are cut off from the control plane)",
            columns: Some(["with purge", "no purge"]),
            lesson: "With hashed asset names and one purge, a release replaces only what changed.",
            next: "release your own files with `meridian publish DIR`",
        },
        DemoName::ColdRegion => Story {
            protection: "cache warming",
            columns: Some(["with --warm", "cold"]),
            lesson: "A new region starts with hits if it fills its cache before it gets clients.",
            next: "add a region to your local CDN with `meridian region syd add --warm`",
        },
        DemoName::Restart => Story {
            protection: "the disk cache",
            columns: Some(["with disk", "no disk"]),
            lesson: "A disk cache survives a crash, and the edge applies the purges it missed.",
            next: "give your edges a disk cache; see `meridian help disk`",
        },
        DemoName::Replace => Story {
            protection: "the cache handover",
            columns: Some(["with handover", "no handover"]),
            lesson: "A cache outlives its edges only if each one hands it over before it exits.",
            next: "for what else is safe during an outage, see `meridian help outages`",
        },
    }
}
