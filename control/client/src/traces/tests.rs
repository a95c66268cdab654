//! Which requests are recorded, and what a collector gets of them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use http::HeaderMap;
use meridian_config::shared::traces::{ClientTraces, Traces};
use meridian_config::units::Ratio;

use super::{ClientLimit, ProcessInfo, Settings, TRACEPARENT, TRACESTATE, TraceContext, Tracer};

/// Long enough for any machine.
const PATIENCE: Duration = Duration::from_secs(60);

const PARENT: &str = "00-12345678901234567890123456789012-1234567890123456-01";

fn tracer(collector: SocketAddr, sample: f64, clients: ClientTraces, most: u32) -> Tracer {
    let config = Traces {
        endpoint: Some(format!("http://{collector}")),
        sample: Some(Ratio::new(sample)),
        clients,
        max_client_traces: most.try_into().unwrap(),
        ..Traces::default()
    };
    let process = ProcessInfo { service: "test", node: None, region: None, version: "1" };
    let settings = Settings::resolve(&config, &process, |_| None).unwrap().unwrap();
    Tracer::new(&config, settings).unwrap()
}

/// Accepts connections and never answers.
fn silent() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

fn fields(parent: &str) -> HeaderMap {
    let mut fields = HeaderMap::new();
    fields.insert(TRACEPARENT, parent.parse().unwrap());
    fields.insert(TRACESTATE, "a=1".parse().unwrap());
    fields
}

#[test]
fn continues_traces_by_the_decision_of_their_beginning() {
    let (_listener, address) = silent();
    let tracer = tracer(address, 0.0, ClientTraces::Continue, 1);
    let parent = TraceContext::parse(PARENT.as_bytes()).unwrap();

    let mut request = fields(PARENT);
    let span = tracer.start_server_span(&mut request, |_| true).unwrap();
    let named = TraceContext::from_headers(&request).unwrap();
    assert_eq!((named, named.trace_id()), (span.context(), parent.trace_id()));
    assert_ne!(named.span_id(), parent.span_id());
    assert_eq!(request[TRACESTATE], "a=1");
    assert!(
        tracer.start_client_span(named).is_some()
            && tracer.start_client_span(named.unsampled()).is_none()
    );

    let mut request = fields(&parent.unsampled().to_string());
    assert!(tracer.start_server_span(&mut request, |_| true).is_none());
    assert_eq!(TraceContext::from_headers(&request), Some(parent.unsampled()));
    assert!(tracer.start_server_span(&mut HeaderMap::new(), |_| true).is_none(), "the sample is 0");
    let mut request = fields("00-bad");
    assert!(tracer.start_server_span(&mut request, |_| true).is_none());
    assert!(request.is_empty(), "an invalid parent must not be passed on");
}

#[test]
fn limits_what_clients_may_have_recorded() {
    let (_listener, address) = silent();
    let limited = tracer(address, 0.0, ClientTraces::Continue, 1);
    let traces = |count: usize| {
        let mut requests: Vec<_> = (0..count).map(|_| fields(PARENT)).collect();
        let spans =
            requests.iter_mut().filter_map(|fields| limited.start_server_span(fields, |_| false));
        let recorded = spans.count();
        let sampled = requests
            .iter()
            .filter(|fields| TraceContext::from_headers(fields).unwrap().is_sampled());
        assert_eq!(sampled.count(), recorded, "others must not record them either");
        recorded
    };
    // Any number of seconds may pass meanwhile, but never one for each.
    assert!((1..10_000).contains(&traces(10_000)));

    let limit = ClientLimit::new(2);
    let second = |second: u64| limit.try_acquire(Duration::from_secs(second));
    assert_eq!([1, 1, 1, 2, 2, 2, 9].map(second), [true, true, false, true, true, false, true]);
}

#[test]
fn begins_traces_that_refer_to_those_of_clients() {
    let (_listener, address) = silent();
    let tracer = tracer(address, 1.0, ClientTraces::Link, 1);
    let parent = TraceContext::parse(PARENT.as_bytes()).unwrap();
    let mut request = fields(PARENT);
    let span = tracer.start_server_span(&mut request, |_| false).unwrap();
    assert_ne!(span.context().trace_id(), parent.trace_id());
    assert_eq!(TraceContext::from_headers(&request), Some(span.context()));
    assert!(!request.contains_key(TRACESTATE), "it is that of another trace");
    let span = tracer.start_server_span(&mut fields(PARENT), |_| true).unwrap();
    assert_eq!(span.context().trace_id(), parent.trace_id(), "nodes are believed");
}

/// Answers with one status after the other, and tells the sizes of the bodies.
fn collector(statuses: &'static [&'static str]) -> (SocketAddr, Receiver<usize>) {
    let (listener, address) = silent();
    let (told, sizes) = channel();
    thread::spawn(move || {
        let mut statuses = statuses.iter();
        while !statuses.as_slice().is_empty() {
            let (stream, _) = listener.accept().unwrap();
            let mut reader = BufReader::new(stream);
            while let Some(size) = body(&mut reader) {
                let status = statuses.next().unwrap();
                let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
                reader.get_mut().write_all(response.as_bytes()).unwrap();
                told.send(size).unwrap();
                if statuses.as_slice().is_empty() {
                    break;
                }
            }
        }
    });
    (address, sizes)
}

/// The length of the next request's body; `None`: the connection has ended.
fn body(reader: &mut BufReader<TcpStream>) -> Option<usize> {
    let mut length = 0;
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line).ok()? == 0 {
            return None;
        }
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
        if line == "\r\n" {
            let mut body = vec![0; length];
            reader.read_exact(&mut body).ok()?;
            return Some(length);
        }
    }
}

#[test]
fn repeats_what_a_busy_collector_refuses() {
    let (address, sizes) = collector(&["503 Busy", "200 OK"]);
    let tracer = tracer(address, 1.0, ClientTraces::Continue, 1);
    drop(tracer.start_internal_span("a", None));
    let (refused, taken) = (sizes.recv_timeout(PATIENCE), sizes.recv_timeout(PATIENCE));
    assert_eq!(refused, taken);
    assert!(taken.unwrap() > 0);
    tracer.exporter.finish(PATIENCE);
    assert_eq!(tracer.exporter.counts(), (1, 0));
}

#[test]
fn waits_as_long_as_the_collector_requests() {
    let (address, sizes) = collector(&["429 Slow Down\r\nretry-after: 3", "200 OK"]);
    let tracer = tracer(address, 1.0, ClientTraces::Continue, 1);
    let start = meridian_control_node::sys::now();
    drop(tracer.start_internal_span("a", None));
    assert_eq!(sizes.recv_timeout(PATIENCE).unwrap(), sizes.recv_timeout(PATIENCE).unwrap());
    // Without the header, gathering and the first pause take 2.2 s at most.
    assert!(meridian_control_node::sys::now() - start >= Duration::from_secs(3));
}

#[test]
fn counts_what_a_collector_does_not_want() {
    let (address, sizes) = collector(&["400 Bad Request"]);
    let tracer = tracer(address, 1.0, ClientTraces::Continue, 1);
    drop(tracer.start_internal_span("a", None));
    assert!(sizes.recv_timeout(PATIENCE).unwrap() > 0);
    tracer.exporter.finish(PATIENCE);
    assert_eq!(tracer.exporter.counts(), (0, 1));
}

#[test]
fn sends_the_last_spans_at_the_end() {
    let (address, sizes) = collector(&["200 OK"]);
    let tracer = tracer(address, 1.0, ClientTraces::Continue, 1);
    drop(tracer.start_internal_span("a", None));
    tracer.exporter.finish(PATIENCE);
    assert!(sizes.recv_timeout(PATIENCE).unwrap() > 0);
    assert_eq!(tracer.exporter.counts(), (1, 0));
    drop(tracer.start_internal_span("too late", None));
    assert_eq!(tracer.exporter.counts(), (1, 1));
}

#[test]
fn hanging_collectors_hold_up_nothing() {
    let (listener, address) = silent();
    let tracer = tracer(address, 1.0, ClientTraces::Continue, 1);
    drop(tracer.start_internal_span("a", None));
    let _hanging = listener.accept().unwrap(); // the first batch is on its way
    for _ in 0..3_000 {
        drop(tracer.start_internal_span("b", None));
    }
    let (sent, lost) = tracer.exporter.counts();
    assert_eq!(sent, 0);
    assert!(lost > 0, "the queue has a limit");
    tracer.exporter.finish(Duration::ZERO);
}
