//! A range with a failing `If-Match` or `If-Unmodified-Since` gets 412 (RFC 9110 §13.2.2), wherever
//! its bytes would come from.

use meridian_config::edge::disk::Disk;
use meridian_config::edge::{Edge, Profile, RangeFill};
use meridian_config::units::ByteSize;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::caching::compression::{coded, page, text};
use crate::caching::origin_file::{File, bytes};
use crate::caching::shield::tiers;
use crate::rules::rules;

const LENGTH: usize = 200_000;
const FILLS: [RangeFill; 3] = [RangeFill::Whole, RangeFill::Pass, RangeFill::Slices];

const MODIFIED: &str = "Tue, 04 Jan 2022 00:00:00 GMT";
const EARLIER: &str = "Mon, 03 Jan 2022 00:00:00 GMT";
const FAILING: [(&str, &str); 2] = [("if-match", "\"v1\""), ("if-unmodified-since", EARLIER)];
const PASSING: [(&str, &str); 2] = [("if-match", "\"v2\""), ("if-unmodified-since", MODIFIED)];

/// Serves version 2 of a file, and evaluates the conditions above.
fn serve_file(origin: &ScriptedOrigin, path: &str, cache_control: &str) -> File {
    let file = File::at(origin, path, bytes(LENGTH, 2), "\"v2\"");
    file.says("cache-control", cache_control);
    file.says("last-modified", MODIFIED);
    let served = file.clone();
    origin.script_fn(path, move |seen| {
        let fails = FAILING.iter().any(|(name, value)| seen.header(name) == Some(*value));
        if fails { status(412) } else { served.answer(seen) }
    });
    file
}

fn set_fill(fill: RangeFill) -> impl Fn(&mut Edge) {
    move |edge| {
        edge.site[0].range_fill = Some(fill);
        edge.site[0].slice_size = ByteSize::kib(64);
    }
}

async fn get_range(edge: &EdgeProcess, path: &str, range: &str, more: &[(&str, &str)]) -> Reply {
    let (url, range) = (format!("{}{path}", edge.url()), format!("bytes={range}"));
    let mut headers = vec![("range", range.as_str())];
    headers.extend_from_slice(more);
    Client::get_with(&url, &headers).await
}

/// Checks failing conditions for several kinds of ranges, and then passing ones.
async fn check_conditions(edge: &EdgeProcess, path: &str) {
    for condition in FAILING {
        for range in ["70000-70009", "-10", "900000-"] {
            let reply = get_range(edge, path, range, &[condition]).await;
            assert_eq!(reply.status, 412, "{path} {range} {condition:?}: {:?}", reply.headers);
        }
    }
    for condition in PASSING {
        let reply = get_range(edge, path, "70000-70009", &[condition]).await;
        assert_eq!(reply.status, 206, "{path} {condition:?}: {:?}", reply.headers);
        assert_eq!(reply.body, bytes(LENGTH, 2).slice(70_000..70_010), "{path}");
    }
}

#[tokio::test]
async fn conditions_apply_to_misses_and_hits_with_every_fill() {
    for fill in FILLS {
        let origin = ScriptedOrigin::start().await;
        let edge = EdgeProcess::start(&origin, set_fill(fill)).await;
        let rows =
            [("/cached", "max-age=3600"), ("/validated", "max-age=0"), ("/private", "private")];
        for (path, cache_control) in rows {
            serve_file(&origin, path, cache_control);
            check_conditions(&edge, path).await;
        }
        assert_eq!(edge.get("/cached").await.body, bytes(LENGTH, 2), "{fill:?}");
        let fetches = origin.count("/cached");
        check_conditions(&edge, "/cached").await;
        let several = get_range(&edge, "/cached", "0-9,70000-70009", &FAILING).await;
        assert_eq!(
            (several.status.as_u16(), &*several.problem_code()),
            (412, "precondition_failed")
        );
        assert_eq!(origin.count("/cached"), fetches, "{fill:?}: the cache decides");
    }
}

#[tokio::test]
async fn a_range_beyond_a_shorter_file_is_no_finished_download() {
    for fill in FILLS {
        let origin = ScriptedOrigin::start().await;
        serve_file(&origin, "/a", "max-age=3600");
        let edge = EdgeProcess::start(&origin, set_fill(fill)).await;
        assert_eq!(get_range(&edge, "/a", "9000000-", &FAILING).await.status, 412, "{fill:?}");
        assert_eq!(get_range(&edge, "/a", "9000000-", &PASSING).await.status, 416, "{fill:?}");
    }
}

#[tokio::test]
async fn conditions_apply_through_a_shield() {
    for fill in FILLS {
        let tiers = tiers(set_fill(fill)).await;
        for (path, cache_control) in [("/cached", "max-age=3600"), ("/private", "private")] {
            serve_file(&tiers.origin, path, cache_control);
            check_conditions(&tiers.child, path).await;
            check_conditions(&tiers.shield, path).await;
        }
    }
}

#[tokio::test]
async fn collapsed_requests_keep_their_own_conditions() {
    for fill in FILLS {
        let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
        let (file, held) = (serve_file(&origin, "/a", "max-age=3600"), gate.clone());
        origin.script_fn("/a", move |seen| file.answer(seen).wait_for(&held));
        let edge = EdgeProcess::start(&origin, set_fill(fill)).await;
        let release = async {
            eventually("both requests wait", WAIT_TIMEOUT, async || {
                (edge.metric("edge_requests_in_flight").await >= 2.0).then_some(())
            })
            .await;
            gate.open();
        };
        let (old, new, ()) = tokio::join!(
            get_range(&edge, "/a", "0-9", &FAILING),
            get_range(&edge, "/a", "0-9", &PASSING),
            release
        );
        assert_eq!((old.status.as_u16(), new.status.as_u16()), (412, 206), "{fill:?}");
        assert_eq!(origin.count("/a"), 1, "{fill:?}");
    }
}

#[tokio::test]
async fn conditions_apply_to_stale_responses() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for directive in ["stale-if-error", "stale-while-revalidate"] {
        serve_file(&origin, &format!("/{directive}"), &format!("max-age=0, {directive}=3600"));
        assert_eq!(edge.get(&format!("/{directive}")).await.status, 200);
    }
    for path in ["/stale-if-error", "/stale-while-revalidate"] {
        origin.script(path, status(503));
        check_conditions(&edge, path).await;
    }
}

#[tokio::test]
async fn conditions_apply_to_responses_on_disk() {
    let origin = ScriptedOrigin::start().await;
    serve_file(&origin, "/a", "max-age=3600");
    let mut edge = EdgeProcess::start(&origin, |edge| {
        let disk = Disk::new("disk".into());
        edge.disk = Some(Disk { capacity: ByteSize::gib(1), keep_free: ByteSize::mib(1), ..disk });
    })
    .await;
    for _ in 0..3 {
        edge.get("/a").await;
    }
    wait_for_disk(&edge).await;
    edge.restart(Signal::TERM).await;
    wait_for_disk(&edge).await;
    check_conditions(&edge, "/a").await;
    assert_eq!(origin.count("/a"), 1);
}

async fn wait_for_disk(edge: &EdgeProcess) {
    eventually("the file is on disk", WAIT_TIMEOUT, async || {
        (edge.metric("edge_disk_urls").await >= 1.0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn if_match_selects_the_encoding_that_the_client_has() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen| match seen.header("if-match") {
        Some(tag) if tag != "\"v1\"" => status(412),
        _ => page(),
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let gzip = coded(&edge, "/a", "gzip", "gzip").await;
    let tag = gzip.header("etag").unwrap();
    let resume = |tag| [("accept-encoding", "gzip"), ("if-match", tag)];
    let rest = get_range(&edge, "/a", "10-", &resume(tag)).await;
    assert_eq!((rest.status.as_u16(), rest.body), (206, gzip.body.slice(10..)));
    let rest = get_range(&edge, "/a", "10-", &resume("\"v1\"")).await;
    assert_eq!((rest.status.as_u16(), Some(rest.text())), (206, text().get(10..)));
    // Neither the origin nor an edge without that encoding can continue it.
    let bypass = EdgeProcess::start(&origin, rules("[[rule]]\nname = 'a'\nbypass = true")).await;
    let empty = EdgeProcess::start(&origin, |edge| edge.site[0].profile = Profile::Rfc).await;
    for other in [&bypass, &empty] {
        assert_eq!(get_range(other, "/a", "10-", &resume(tag)).await.status, 412);
    }
}

#[tokio::test]
async fn browsers_do_not_cache_the_refusal() {
    let origin = ScriptedOrigin::start().await;
    serve_file(&origin, "/a", "max-age=3600");
    let edge = EdgeProcess::start(&origin, rules("[[rule]]\nname = 'a'\nbrowser_ttl = '1h'")).await;
    for (range, conditions, want) in [("0-9", FAILING, 412), ("900000-", PASSING, 416)] {
        let reply = get_range(&edge, "/a", range, &conditions).await;
        assert_eq!(
            (reply.status.as_u16(), reply.header("cache-control")),
            (want, Some("no-store"))
        );
    }
}

#[tokio::test]
async fn unquoted_tags_of_an_origin_still_match() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("abc").header("cache-control", "max-age=3600").header("etag", "0x8D"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for (tag, want) in [("0x8D", 206), ("\"0x8D\"", 206), ("0x8C", 412)] {
        assert_eq!(get_range(&edge, "/a", "1-", &[("if-match", tag)]).await.status, want, "{tag}");
    }
}
