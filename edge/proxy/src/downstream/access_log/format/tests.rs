//! Lines as tools expect them, whatever clients send.

use std::time::{Duration, SystemTime};

use http::Request;
use serde_json::{Value, json};

use super::Formatter;
use crate::downstream::access_log::entry::EntryBatch;
use crate::downstream::access_log::line::{ClientInfo, LogTargets, PendingLine, RequestSummary};
use crate::downstream::access_log::queue::{CoreQueue, QueueShared};
use crate::traffic::outcome::Outcome;

const TRACE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// The line of a request with this target and these fields.
fn line(format: &str, queries: bool, target: &str, fields: &[(&str, &[u8])]) -> String {
    let mut request = Request::builder().uri(target).header("host", "shop.example:8080");
    for (name, value) in fields {
        request = request.header(*name, *value);
    }
    let client = "192.0.2.7".parse().unwrap();
    let sender = ClientInfo { client, scheme: "https", tls: Some("1.3") };
    let shared = std::sync::Arc::new(QueueShared::default());
    shared.capacity.store(1 << 20, std::sync::atomic::Ordering::Relaxed);
    let lane = CoreQueue::new(&shared);
    let wanted = LogTargets { queue: Some(std::sync::Arc::clone(&lane)), ..LogTargets::default() };
    let came = SystemTime::UNIX_EPOCH + Duration::from_micros(1_769_860_800_000_042);
    let mut line = PendingLine::begin(wanted, &request.body(()).unwrap(), &sender, came);
    line.record_first_byte(|| Duration::from_micros(900));
    line.finish(&RequestSummary {
        site: "shop",
        outcome: Some(Outcome::Hit),
        cause: None,
        status: 200,
        bytes_sent: 1_234,
        duration: Duration::from_micros(1_500_001),
        upstream_time: None,
    });
    let mut batch = EntryBatch::default();
    lane.swap_batch(&mut batch);
    let format: meridian_config::edge::access_log::Format = format.parse().unwrap();
    let mut formatter = Formatter::new(format.layout().clone(), queries);
    formatter.signatures = std::sync::Arc::new(vec!["ticket".to_owned()]);
    let mut out = Vec::new();
    batch.iter().for_each(|whole| formatter.write(&mut out, &whole));
    String::from_utf8(out).unwrap()
}

#[test]
fn combined_is_what_apache_writes() {
    let fields: [(&str, &[u8]); 2] =
        [("user-agent", b"curl/8 (X)"), ("referer", b"https://a.example/b?ticket=1&c=2")];
    let start = "192.0.2.7 - - [31/Jan/2026:12:00:00 +0000]";
    assert_eq!(
        line("combined", false, "/a?ticket=1&c=2", &fields),
        format!("{start} \"GET /a HTTP/1.1\" 200 1234 \"https://a.example/b\" \"curl/8 (X)\"\n")
    );
    assert_eq!(
        line("combined", true, "/a?ticket=1&c=2", &fields),
        format!(
            "{start} \"GET /a?ticket=REDACTED&c=2 HTTP/1.1\" 200 1234 \
             \"https://a.example/b?ticket=REDACTED&c=2\" \"curl/8 (X)\"\n"
        )
    );
    assert_eq!(
        line("combined", false, "/", &[]),
        format!("{start} \"GET / HTTP/1.1\" 200 1234 \"-\" \"-\"\n")
    );
}

#[test]
fn a_format_of_ones_own_has_every_field() {
    let text = "{timestamp} {site} {host} {scheme} {tls} {outcome} {duration} {first_byte} {upstream} \
                {trace_id} {user_agent} \"{user_agent}\"";
    assert_eq!(
        line(text, false, "/", &[("traceparent", TRACE.as_bytes()), ("user-agent", b"a b")]),
        "2026-01-31T12:00:00.000042Z shop shop.example https 1.3 hit 1.500001 0.000900 - \
         4bf92f3577b34da6a3ce929d0e0e4736 a\\x20b \"a b\"\n"
    );
}

#[test]
fn json_has_the_names_of_opentelemetry() {
    let fields: [(&str, &[u8]); 3] = [
        ("traceparent", TRACE.as_bytes()),
        ("user-agent", b"a\"},{\"b\":\"\\ \xff"),
        ("referer", b"https://a.example/"),
    ];
    let text = line("json", true, "/a%20b?c=1&ticket=2", &fields);
    assert_eq!(text.matches('\n').count(), 1);
    let want = json!({
        "timestamp": "2026-01-31T12:00:00.000042Z",
        "client.address": "192.0.2.7",
        "http.request.method": "GET",
        "url.scheme": "https",
        "url.path": "/a%20b",
        "url.query": "c=1&ticket=REDACTED",
        "server.address": "shop.example",
        "network.protocol.name": "http",
        "network.protocol.version": "1.1",
        "tls.protocol.version": "1.3",
        "http.response.status_code": 200,
        "http.response.body.size": 1234,
        "user_agent.original": "a\"},{\"b\":\"\\ \u{fffd}",
        "http.request.header.referer": ["https://a.example/"],
        "trace_id": "4bf92f3577b34da6a3ce929d0e0e4736",
        "meridian.site": "shop",
        "meridian.outcome": "hit",
        "meridian.duration": 1.500001,
        "meridian.first_byte": 0.0009,
    });
    assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), want);
}

/// Whether `text` is one line, with as many ends of values as the line of a harmless client.
fn is_one_line(text: &str, harmless: &str) -> bool {
    let quotes = |text: &str| text.matches('"').count() - text.matches("\\\"").count();
    text.matches(char::is_control).count() == 1 && quotes(text) == quotes(harmless)
}

#[test]
fn clients_cannot_forge_lines() {
    let forged = "x\" 200 1\t1.2.3.4 - - \"GET /forged";
    for format in ["combined", "json", "{user_agent} {status}", "\"{referer}\" {user_agent}"] {
        let line = |text: &str| {
            let fields = [("user-agent", text.as_bytes()), ("referer", text.as_bytes())];
            line(format, true, "/", &fields)
        };
        let harmless = line("harmless");
        assert!(is_one_line(&line(forged), &harmless), "{format}: {}", line(forged));
        let as_it_came = harmless.replace("harmless", forged);
        assert!(!is_one_line(&as_it_came, &harmless), "{format}: the check sees nothing");
    }
}
