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
}

const fn case(name: &'static str, remedy: &'static str, requests: &'static [&'static str]) -> Case {
    Case { name, remedy, site: "", requests }
}

pub(super) const CASES: &[Case] = &[
    case("parameter", "drop-parameters", &["/page?gclid=#"]),
    Case {
        site: "[[rule]]\nwhen.path = ['/*']\nquery.drop = ['a']",
        ..case("second-parameter", "extend-query", &["/page?a=#&gclid=#"])
    },
    case("redirect", "drop-parameters", &["/page?fbclid=#", "/moved?fbclid=#"]),
    case("campaign", "drop-parameters", &["/table?utm_source=#"]),
    Case {
        site: "[[rule]]\nwhen.path = ['/blog/*']\nquery.drop = ['a']",
        ..case("several-queries", "extend-query", &["/blog/a?gclid=#"])
    },
    case("expired", "stale-while-revalidate", &["/old"]),
    case("repeated-query", "drop-parameters", &["/link?fbclid=#"]),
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
        "/etag" => tagged,
        "/old" => tagged.header("cache-control", "max-age=60").header("age", "61"),
        "/strict" => tagged.header("cache-control", "s-maxage=60").header("age", "61"),
        "/zero" => tagged.header("cache-control", "public, max-age=0, must-revalidate"),
        "/no-cache" => tagged.header("cache-control", "no-cache"),
        "/logo" => tagged.header("cache-control", "no-cache").header("content-type", "image/png"),
        "/wiki" => page(FRESH).header("vary", "Cookie"),
        "/no-validator" => page("no-cache, max-age=0"),
        "/private" => page("no-cache, max-age=0").header("cache-control", "Private"),
        "/events" => stream_events(),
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
