//! Sites and traffic that lead to advice, and their origin.

use meridian_tests::origin::{Gate, ReceivedRequest, Script, ok, status};

pub(super) const FRESH: &str = "max-age=3600";

/// Requests that suffice for advice on one cause.
pub(super) const REQUESTS: usize = 30;

pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) remedy: &'static str,
    /// The settings before the advice.
    pub(super) site: &'static str,
    /// A path and an optional header. `#` is another value each time.
    pub(super) requests: &'static [&'static str],
    /// The number of requests in one workload.
    pub(super) count: usize,
    /// Requests that must still reach the origin afterwards.
    pub(super) uncached: &'static [&'static str],
}

const fn case(name: &'static str, remedy: &'static str, requests: &'static [&'static str]) -> Case {
    Case { name, remedy, site: "", requests, count: REQUESTS, uncached: &[] }
}

pub(super) const CASES: &[Case] = &[
    case("parameter", "drop-parameters", &["/page?click=#"]),
    case("parameter-in-directory", "drop-parameters", &["/blog/a?click=#"]),
    Case {
        site: "preset = 'django'",
        ..case("parameter-with-preset", "drop-parameters", &["/page?click=#"])
    },
    Case {
        site: "[[rule]]\nwhen.path = ['/*']\nquery.drop = ['a']",
        ..case("second-parameter", "extend-query", &["/page?a=#&click=#"])
    },
    case("redirect", "drop-parameters", &["/page?fbclid=#", "/moved?fbclid=#"]),
    case("campaign", "drop-parameters", &["/table?utm_source=#"]),
    Case {
        site: "[[rule]]\nwhen.path = ['/blog/*']\nquery.drop = ['a']",
        ..case("several-queries", "extend-query", &["/blog/a?click=#"])
    },
    case("cookie", "remove-cookies", &["/vary cookie: theme=#"]),
    Case {
        site: "[[rule]]\nkey_cookies = ['theme']",
        ..case("key-cookie", "remove-cookies", &["/page cookie: theme=#"])
    },
    Case {
        site: "default_ttl = '1h'",
        uncached: &["/plain-vary cookie: consent=1; sessionid=1"],
        ..case("consent", "remove-cookies", &["/plain-vary cookie: consent=#"])
    },
    case("header", "remove-headers", &["/vary x-device: #"]),
    Case {
        site: "[[rule]]\nkey_headers = ['X-Device']",
        ..case("key-header", "remove-headers", &["/page x-device: #"])
    },
    case("analytics-variant", "remove-analytics", &["/vary cookie: _ga=#"]),
    Case {
        uncached: &["/table cookie: _ga=1; id=1"],
        ..case("analytics-private", "remove-analytics", &["/table", "/table cookie: _ga=#"])
    },
    Case {
        site: "default_ttl = '1h'",
        ..case("harmless", "harmless-cookies", &["/plain cookie: _ga=#; theme=#"])
    },
    Case {
        uncached: &["/welcome cookie: id=1"],
        ..case("set-cookie", "strip-set-cookie", &["/welcome"])
    },
    case("expired", "stale-while-revalidate", &["/old"]),
    Case { uncached: &["/events"], ..case("no-headers", "default-ttl", &["/plain", "/events"]) },
    Case {
        site: "[[rule]]\nwhen.path = ['/*']\nwhen.method = ['GET', 'HEAD']\ncookies.remove = ['_ga']",
        ..case("second-analytics", "remove-analytics", &["/vary cookie: _ga=#; _gid=#"])
    },
    case("only-etag", "default-ttl", &["/etag"]),
    Case {
        uncached: &["/zero cookie: id=1", "/private"],
        ..case("max-age-0", "override-ttl", &["/zero"])
    },
    Case {
        uncached: &[
            "/no-cache cookie: id=1",
            "/no-cache x-api-key: 1",
            "/no-cache authorization: 1",
            "/private",
            "/live",
        ],
        ..case("no-cache", "override-no-cache", &["/no-cache"])
    },
    Case {
        site: "[[rule]]\nttl = '1h'",
        uncached: &["/private"],
        ..case("no-cache-with-ttl", "override-no-cache", &["/no-cache"])
    },
    Case {
        site: "[[rule]]\ncookies.remove = ['_ga']",
        ..case("removed-cookie", "override-no-cache", &["/no-cache cookie: _ga=#"])
    },
    Case {
        uncached: &[
            "/zero cookie: _ga=1; id=1",
            "/zero cookie: id=_ga=1",
            "/private cookie: _ga=1",
        ],
        ..case("analytics-max-age-0", "override-ttl", &["/zero cookie: _ga=#; _ga_A1=#"])
    },
    Case {
        count: 2 * REQUESTS,
        ..case(
            "both-kinds-of-client",
            "override-no-cache",
            &["/no-cache cookie: _ga=#", "/no-cache"],
        )
    },
    case("session", "origin-ttl", &["/no-cache cookie: id=#"]),
    case("repeated-query", "drop-parameters", &["/link?fbclid=#"]),
    case("no-validator", "origin-ttl", &["/no-validator"]),
    case("only-no-cache", "origin-ttl", &["/only-no-cache"]),
];

pub(super) fn answer(seen: &ReceivedRequest) -> Script {
    let page = |directives| ok("page").header("cache-control", directives);
    let tagged = if seen.header("if-none-match").is_some() { status(304) } else { ok("page") };
    let tagged = tagged.header("etag", "\"a\"");
    match seen.path.split('?').next().unwrap() {
        "/vary" => page(FRESH).header("vary", "Cookie, X-Device"),
        "/welcome" => page(FRESH).header("set-cookie", "seen=1"),
        "/form" => page(FRESH).header("set-cookie", "csrftoken=1"),
        "/moved" => status(308)
            .header("cache-control", FRESH)
            .header("location", &seen.path.replace("/moved", "/page")),
        "/link" => {
            ok(format!("<a href='/login?next={}'>", seen.path)).header("cache-control", FRESH)
        }
        "/plain" => ok("page"),
        "/plain-vary" => ok("page").header("vary", "Cookie"),
        "/etag" => tagged,
        "/old" => tagged.header("cache-control", "max-age=60").header("age", "61"),
        "/strict" => tagged.header("cache-control", "s-maxage=60").header("age", "61"),
        "/zero" => tagged.header("cache-control", "public, max-age=0, must-revalidate"),
        "/no-cache" => tagged.header("cache-control", "no-cache"),
        "/only-no-cache" => page("no-cache"),
        "/no-validator" => page("no-cache, max-age=0"),
        "/private" => page("no-cache, max-age=0").header("cache-control", "Private"),
        "/events" => stream_events(),
        "/live" => stream_events().header("cache-control", "no-cache"),
        // As in Datasette, any cookie makes the page private, and no two responses are equal.
        "/table" => ok(format!("Queries took {}ms", rand::random::<u64>()))
            .header("cache-control", seen.header("cookie").map_or(FRESH, |_| "private, no-store"))
            .header("vary", "Cookie, Authorization"),
        _ => page(FRESH),
    }
}

fn stream_events() -> Script {
    let gate = Gate::closed();
    gate.open();
    ok("data: 1\n\n")
        .header("content-type", "text/event-stream")
        .then_wait_for(&gate, "data: 2\n\n")
}
