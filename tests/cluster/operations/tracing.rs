//! What a collector of traces learns of requests and purges, and what upstreams are told.

use std::sync::atomic::{AtomicBool, Ordering};

use http::Method;
use meridian_config::edge::Edge;
use meridian_config::shared::traces::ClientTraces;
use meridian_config::units::{HumanDuration, Ratio};
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::collector::{Collector, Span, TRACES_PATH};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, Signal};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PARENT: &str = "00f067aa0ba902b7";

/// The field of a client that records its trace.
fn traceparent() -> String {
    format!("00-{TRACE}-{PARENT}-01")
}

/// Whether `span` is below the span `above`, at any depth.
fn is_below(spans: &[Span], span: &Span, above: &str) -> bool {
    let parent = spans.iter().find(|other| other.id == span.parent);
    span.parent == above || parent.is_some_and(|parent| is_below(spans, parent, above))
}

#[tokio::test]
async fn misses_and_purges_are_traced_through_all_nodes() {
    let collector = Collector::start().await;
    let url = collector.url();
    let variables =
        [("OTEL_EXPORTER_OTLP_ENDPOINT", url.as_str()), ("OTEL_TRACES_SAMPLER_ARG", "0")];
    let words = ["--regions", "iad,fra", "--shield", "iad"];
    let cluster = Cluster::with_variables(&variables, &words).await;

    let page = format!("{}/?key=hidden", cluster.edge("fra").url);
    let reply = Client::get_with(&page, &[("traceparent", &traceparent())]).await;
    assert_eq!(reply.status, 200);
    // The edge, its request to the shield, the shield, its request to the origin, and the origin.
    let nodes = ["fra-1", "fra-1", "iad-1", "iad-1", "origin-1"];
    let way = collector.wait_for("the miss is recorded", |spans| {
        let mut way: Vec<Span> = Vec::new();
        for node in nodes {
            let parent = way.last().map_or(PARENT, |span| &span.id);
            let is_next = |span: &&Span| {
                (span.trace.as_str(), span.node.as_str()) == (TRACE, node) && span.parent == parent
            };
            way.push(spans.iter().find(is_next)?.clone());
        }
        Some(way)
    });
    let way = way.await;
    let services: Vec<&str> = way.iter().map(|span| span.service.as_str()).collect();
    assert_eq!(
        services[1..],
        ["meridian-edge", "meridian-edge", "meridian-edge", "meridian-origin"]
    );
    assert_eq!((way[0].name.as_str(), way[0].get("meridian.cache")), ("GET", "uri-miss"));
    assert_eq!((way[0].get("url.path"), way[0].get("http.response.status_code")), ("/", "200"));
    assert!(!format!("{:?}", collector.spans()).contains("hidden"), "queries are confidential");
    let link = format!("{}/_signed/ZXhwaXJlcz0x/film", cluster.edge("fra").url);
    Client::get_with(&link, &[("traceparent", &traceparent())]).await;
    let is_stripped = |span: &Span| span.node == "fra-1" && span.get("url.path") == "/film";
    collector
        .wait_for("a path is recorded without its signature", |spans| {
            spans.iter().any(is_stripped).then_some(())
        })
        .await;

    let dir = cluster.dir().to_str().unwrap();
    let words = ["purge", "/", "--wait", "effective", "--timeout", "30s", "--dir", dir];
    let ended = Process::run_with(&variables, &words).await;
    assert_eq!(ended.status.code(), Some(0), "{ended:?}");
    collector
        .wait_for("the purge is recorded up to both edges", |spans| {
            let command = spans.iter().find(|span| span.name == "meridian purge")?;
            let is_part =
                |span: &&Span| span.trace == command.trace && is_below(spans, span, &command.id);
            let of_purge: Vec<_> = spans.iter().filter(is_part).collect();
            of_purge.iter().find(|span| span.name == "POST /v1/purges")?;
            let delivered = |edge| {
                of_purge
                    .iter()
                    .find(|span| span.name == "deliver" && span.get("meridian.edge") == edge)
            };
            delivered("iad-1").and(delivered("fra-1")).map(|_span| ())
        })
        .await;
}

/// Lets an edge record this share of the traces that begin there.
fn record(edge: &mut Edge, collector: &Collector, sample: f64) {
    edge.telemetry.endpoint = Some(collector.url());
    edge.telemetry.sample = Some(Ratio::new(sample));
}

#[tokio::test]
async fn nodes_follow_the_first_sampling_decision() {
    let (origin, collector) = (ScriptedOrigin::start().await, Collector::start().await);
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::start(&origin, |edge| record(edge, &collector, 0.0)).await;
    for _ in 0..3 {
        assert_eq!(edge.get("/a").await.status, 200);
    }
    let url = format!("{}/a", edge.url());
    let fields = [("traceparent", &*traceparent()), ("tracestate", "a=1")];
    assert_eq!(Client::get_with(&url, &fields).await.status, 200);
    let call = collector.wait_for("the last request is recorded", |spans| {
        spans.iter().find(|span| !span.get("meridian.upstream").is_empty()).cloned()
    });
    let call = call.await;
    assert!(collector.spans().iter().all(|span| span.trace == TRACE), "{:?}", collector.spans());
    let told: Vec<_> = origin
        .requests("/a")
        .iter()
        .map(|seen| seen.header("traceparent").unwrap().to_owned())
        .collect();
    assert!(told[..3].iter().all(|told| told.ends_with("-00")), "{told:?}");
    assert_eq!(told[3], format!("00-{TRACE}-{}-01", call.id));
}

#[tokio::test]
async fn each_attempt_is_a_span_of_its_own() {
    let (origin, collector) = (ScriptedOrigin::start().await, Collector::start().await);
    let has_failed = AtomicBool::new(false);
    origin.script_fn("/a", move |_| {
        if has_failed.swap(true, Ordering::SeqCst) { ok("a") } else { status(503) }
    });
    let edge = EdgeProcess::start(&origin, |edge| {
        record(edge, &collector, 1.0);
        edge.telemetry.clients = ClientTraces::Link;
        edge.origin[0].retry.budget_floor = 100.0;
        edge.origin[0].retry.pause = HumanDuration::millis(0);
    })
    .await;
    let url = format!("{}/a", edge.url());
    assert_eq!(Client::get_with(&url, &[("traceparent", &traceparent())]).await.status, 200);
    let server = collector.wait_for("the request is recorded", |spans| {
        spans.iter().find(|span| span.links == [TRACE]).cloned()
    });
    let server = server.await;
    assert_ne!(server.trace, TRACE);
    let calls = collector.wait_for("both attempts are recorded", |spans| {
        let calls = spans.iter().filter(|span| span.parent == server.id);
        let about = |span: &Span| {
            ["http.response.status_code", "http.request.resend_count"]
                .map(|name| span.get(name).to_owned())
        };
        let mut calls: Vec<_> = calls.map(about).collect();
        calls.sort_unstable();
        (calls.len() == 2).then_some(calls)
    });
    assert_eq!(calls.await, [["200", "1"], ["503", ""]]);
}

#[tokio::test]
async fn a_hanging_collector_harms_nothing() {
    let (origin, collector) = (ScriptedOrigin::start().await, Collector::start().await);
    let gate = Gate::closed();
    collector.server().script(TRACES_PATH, ok("").wait_for(&gate));
    origin.script("/a", ok("a").header("cache-control", "max-age=600"));
    let mut edge = EdgeProcess::start(&origin, |edge| record(edge, &collector, 1.0)).await;
    // More than may wait.
    for _ in 0..10 {
        let mut client = Client::http1(edge.url()).await.unwrap();
        for _ in 0..300 {
            assert_eq!(client.get_path("/a").await.status, 200);
        }
    }
    assert!(edge.metric("edge_trace_spans_lost_total").await > 0.0);
    edge.process().signal(Signal::TERM);
    let ended = edge.process().wait().await;
    assert_eq!(ended.status.code(), Some(0), "{ended:?}");
}

#[tokio::test]
async fn edges_without_a_collector_pass_traces_on() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("a").header("cache-control", "max-age=600"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let (valid, free) = (traceparent(), "a=<free text>");
    let rows = [
        // Other clients get this response, too: it must not depend on free text.
        (Method::GET, valid.as_str(), Some(valid.as_str()), None),
        (Method::GET, "anything", None, None),
        (Method::POST, valid.as_str(), Some(valid.as_str()), Some(free)),
        (Method::POST, "anything", Some("anything"), Some(free)),
    ];
    for (row, (method, sent, parent, state)) in rows.into_iter().enumerate() {
        let path = format!("/{row}");
        let url = format!("{}{path}", edge.url());
        let fields = [("traceparent", sent), ("tracestate", free)];
        assert_eq!(Client::request(method, &url, &fields, "".into()).await.status, 200);
        let seen = origin.requests(&path).remove(0);
        assert_eq!(
            (seen.header("traceparent"), seen.header("tracestate")),
            (parent, state),
            "{row}"
        );
    }
}
