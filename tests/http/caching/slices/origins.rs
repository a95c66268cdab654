//! Compares partly cached files with the origin's, for each way in which origins answer ranges, at
//! one edge and through a shield.

use std::ops::Range;
use std::sync::LazyLock;

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt as _;
use meridian_config::edge::Edge;
use meridian_config::units::ByteSize;
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use super::SLICE;
use crate::caching::origin_file::bytes;
use crate::caching::shield::{Tiers, tiers};

type Header = (&'static str, &'static str);

const LENGTH: usize = 8 * SLICE - 7;
const ALL: Range<usize> = 0..LENGTH;
const CACHED: Range<usize> = 2 * SLICE..4 * SLICE;
/// Begins with cached slices, so the head is sent before the origin answers.
const ACROSS_GAP: Range<usize> = 2 * SLICE..LENGTH;
const IN_GAP: Range<usize> = 5 * SLICE..6 * SLICE;
const ANONYMOUS: Header = ("accept", "*/*");
const COOKIE: Header = ("cookie", "session=anna");
const BEARER: Header = ("authorization", "Bearer anna");

#[derive(Clone, Copy, Debug, PartialEq)]
enum Behavior {
    Plain,
    NoTtl,
    /// Adds this header for the visitor.
    Adds(Header),
    ShortParts,
    PartsWith200,
    PartsWithoutTotal,
    NoValidatorForIfRange,
    NoValidatorInParts,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    behavior: Behavior,
    visitor: Header,
    /// The visitor gets other bytes, with the same length and validator.
    is_personal: bool,
}

impl Case {
    fn build_content(self, is_visitor: bool) -> Bytes {
        static CONTENTS: LazyLock<[Bytes; 2]> =
            LazyLock::new(|| [0, 1].map(|seed| bytes(LENGTH, seed)));
        CONTENTS[usize::from(is_visitor && self.is_personal)].clone()
    }

    fn answer(self, seen: &ReceivedRequest) -> Script {
        let is_visitor = seen.header(self.visitor.0).is_some();
        let content = self.build_content(is_visitor);
        let range = seen.header("range").and_then(|range| range.strip_prefix("bytes="));
        let mut script =
            range.map_or_else(|| ok(content.clone()), |range| self.build_part(&content, range));
        let has_validator = match self.behavior {
            Behavior::NoValidatorForIfRange => seen.header("if-range").is_none(),
            Behavior::NoValidatorInParts => range.is_none(),
            _ => true,
        };
        if let Behavior::Adds((name, value)) = self.behavior
            && is_visitor
        {
            script = script.header(name, value);
        }
        script = script.header("accept-ranges", "bytes");
        if self.behavior == Behavior::NoTtl {
            return script.header("etag", "\"v1\"");
        }
        if has_validator {
            script = script.header("last-modified", "Sun, 06 Nov 1994 08:49:37 GMT");
        }
        script.header("cache-control", "max-age=3600")
    }

    fn build_part(self, content: &Bytes, range: &str) -> Script {
        let (first, last) = range.split_once('-').unwrap();
        let first: usize = first.parse().unwrap();
        let max = if self.behavior == Behavior::ShortParts { 60_000 } else { LENGTH };
        let last = last.parse().unwrap_or(LENGTH).min(LENGTH - 1).min(first + max);
        let total = if self.behavior == Behavior::PartsWithoutTotal {
            "*".to_owned()
        } else {
            LENGTH.to_string()
        };
        status(if self.behavior == Behavior::PartsWith200 { 200 } else { 206 })
            .body(content.slice(first..=last))
            .header("content-range", &format!("bytes {first}-{last}/{total}"))
    }

    /// Caches only the head and `CACHED` at `edge`.
    async fn cache_part(self, origin: &ScriptedOrigin, edge: &EdgeProcess, path: &str) {
        let behavior =
            if self.behavior == Behavior::NoTtl { self.behavior } else { Behavior::Plain };
        origin.script_fn(path, move |seen| Self { behavior, ..self }.answer(seen));
        download(edge, path, ANONYMOUS, CACHED).await.unwrap();
        origin.script_fn(path, move |seen| self.answer(seen));
    }
}

fn configure(edge: &mut Edge) {
    let site = &mut edge.site[0];
    site.slice_size = ByteSize::kib(64);
    site.slice_above = Some(ByteSize::kib(128));
    site.range_skip = ByteSize::kib(64);
    site.default_ttl = Some("1h".parse().unwrap());
}

/// The edge that caches a part, and the edge that the visitor uses.
fn list_routes(tiers: &Tiers) -> [(&str, &EdgeProcess, &EdgeProcess); 3] {
    let Tiers { shield, child, .. } = tiers;
    [("one-edge", shield, shield), ("both-tiers", child, child), ("cold-child", shield, child)]
}

/// `None`: the response was cut off.
async fn download(
    edge: &EdgeProcess,
    path: &str,
    client: Header,
    range: Range<usize>,
) -> Option<Bytes> {
    let spec = format!("bytes={}-{}", range.start, range.end - 1);
    let mut headers = vec![client];
    if range != ALL {
        headers.push(("range", &spec));
    }
    let url = format!("{}{path}", edge.url());
    Client::try_request(Method::GET, &url, &headers, Bytes::new())
        .await
        .ok()
        .map(|reply| reply.body)
}

#[tokio::test]
async fn a_partly_cached_file_is_completed() {
    let tiers = tiers(configure).await;
    let rows = [
        (Behavior::Plain, ANONYMOUS),
        (Behavior::Plain, BEARER),
        (Behavior::NoTtl, COOKIE),
        (Behavior::Adds(("set-cookie", "lb=1")), ("x-first-visit", "1")),
        (Behavior::Adds(("vary", "origin")), ("origin", "https://example.com")),
        (Behavior::ShortParts, ANONYMOUS),
        (Behavior::PartsWith200, ANONYMOUS),
        (Behavior::PartsWithoutTotal, ANONYMOUS),
        (Behavior::NoValidatorForIfRange, ANONYMOUS),
        (Behavior::NoValidatorInParts, ANONYMOUS),
    ];
    for (row, (behavior, visitor)) in rows.into_iter().enumerate() {
        let case = Case { behavior, visitor, is_personal: false };
        for (route, first, edge) in list_routes(&tiers) {
            let path = format!("/{route}/{row}");
            case.cache_part(&tiers.origin, first, &path).await;
            for (client, range) in [(visitor, ACROSS_GAP), (visitor, ALL), (ANONYMOUS, ALL)] {
                let want = case.build_content(false).slice(range.clone());
                let body = download(edge, &path, client, range.clone()).await;
                assert!(body == Some(want), "{route} {case:?} {client:?} {range:?}");
            }
        }
    }
}

#[tokio::test]
async fn personal_slices_reach_no_other_client() {
    let tiers = tiers(configure).await;
    let rows = [
        (Behavior::Adds(("vary", "cookie")), COOKIE),
        (Behavior::Adds(("vary", "plan")), ("plan", "paid")),
        (Behavior::Adds(("vary", "origin")), ("origin", "https://example.com")),
        (Behavior::Adds(("cache-control", "private")), COOKIE),
        (Behavior::Adds(("set-cookie", "user=anna")), COOKIE),
        (Behavior::NoTtl, COOKIE),
        (Behavior::Plain, BEARER),
    ];
    for (row, (behavior, visitor)) in rows.into_iter().enumerate() {
        let case = Case { behavior, visitor, is_personal: true };
        for (route, first, edge) in list_routes(&tiers) {
            for range in [IN_GAP, ACROSS_GAP, ALL] {
                let path = format!("/{route}/{row}/{}", range.start);
                case.cache_part(&tiers.origin, first, &path).await;
                let own = download(edge, &path, visitor, range.clone()).await;
                let public = download(edge, &path, ANONYMOUS, ALL).await;
                assert!(public == Some(case.build_content(false)), "{path} {case:?}");
                if range != ACROSS_GAP {
                    assert!(own == Some(case.build_content(true).slice(range)), "{path} {case:?}");
                }
            }
        }
    }
}

#[tokio::test]
async fn a_client_leaves_a_run_that_turns_out_to_be_personal() {
    let origin = ScriptedOrigin::start().await;
    // With a limit, the follower joins the leader's run, and begins before that is answered.
    let edge = EdgeProcess::start(&origin, |edge| {
        configure(edge);
        edge.site[0].slice_run = Some(ByteSize::mib(32));
    })
    .await;
    for (path, behavior) in [("/a", Behavior::NoTtl), ("/b", Behavior::Adds(("vary", "cookie")))] {
        let case = Case { behavior, visitor: COOKIE, is_personal: true };
        case.cache_part(&origin, &edge, path).await;
        let gate = Gate::closed();
        let behind = gate.clone();
        origin.script_fn(path, move |seen| case.answer(seen).wait_for(&behind));
        let follower = async {
            eventually("the visitor leads a run", WAIT_TIMEOUT, async || {
                (origin.count(path) > 1).then_some(())
            })
            .await;
            let mut request = get(path);
            let spec = format!("bytes={}-", CACHED.end - 1);
            request.headers_mut().insert("range", spec.parse().unwrap());
            let mut client = Client::http1(edge.url()).await.unwrap();
            let mut body = client.send_streaming(request).await.unwrap().into_body();
            // The edge requests the next slice before it sends the last cached byte.
            body.frame().await.unwrap().unwrap();
            gate.open();
            body.collect().await.unwrap().to_bytes()
        };
        let (_, rest) = tokio::join!(download(&edge, path, COOKIE, ACROSS_GAP), follower);
        assert!(rest == case.build_content(false).slice(CACHED.end..), "{case:?}");
    }
}

#[tokio::test]
async fn a_part_with_status_200_is_not_the_whole_file() {
    let tiers = tiers(configure).await;
    let case = Case { behavior: Behavior::PartsWith200, visitor: ANONYMOUS, is_personal: false };
    let content = case.build_content(false);
    for (route, first, edge) in list_routes(&tiers) {
        // A range below `slice_above` is fetched as it is.
        for range in [IN_GAP, 100_000..100_010] {
            let path = format!("/{route}/{}", range.start);
            tiers.origin.script_fn(&path, move |seen| case.answer(seen));
            let part = download(first, &path, ANONYMOUS, range.clone()).await;
            assert!(part == Some(content.slice(range)), "{path}");
            assert!(download(edge, &path, ANONYMOUS, ALL).await == Some(content.clone()), "{path}");
        }
    }
}
