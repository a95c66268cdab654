//! Compares what arrived with what a row expects, as lines of text, and reports the differences.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};
use std::io::read_to_string;

use flate2::read::GzDecoder;

use crate::access::compression_dictionaries::{decode_delta, make_bundle};
use crate::matrix::client::{Protocol, Received};
use crate::matrix::exchange::{Exchange, Message, NO_ANSWER};
use crate::matrix::nodes::Route;
use crate::matrix::origin::OriginProtocol;

/// Headers that describe the connection, the route or the time, and so differ by design.
const IGNORED: [&str; 10] = [
    "connection",
    "transfer-encoding",
    "alt-svc",
    "cdn-loop",
    "cache-status",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-proto",
    "date",
    "age",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) client: Protocol,
    pub(super) route: Route,
    pub(super) origin: OriginProtocol,
}

#[derive(Debug)]
pub(super) struct Difference {
    pub(super) row: String,
    pub(super) cell: Cell,
    /// What is missing, after `-`, and what is unexpected, after `+`.
    pub(super) lines: Vec<String>,
}

/// The justified differences between cells: adapts what is expected to `cell`.
fn apply_exceptions(cell: Cell, exchange: &Exchange, received: &Received, want: &mut Vec<String>) {
    let (request, response) = (&exchange.request, &exchange.client_gets);
    // hyper's HTTP/2 client does not report interim responses.
    if cell.origin == OriginProtocol::H2c {
        want.retain(|line| !line.starts_with("interim 103"));
    }
    // The front door asks for the body before the edge has decided, unless the refusal overtakes it.
    let is_expecting = request.find_header("expect").is_some() && !received.interims.is_empty();
    if cell.route.has_front_door() && exchange.is_refused && is_expecting {
        want.push("interim 100".to_owned());
    }
    // hyper's HTTP/1.1 server sends only announced trailers.
    if cell.client.is_http1() && response.find_header("trailer").is_none() {
        want.retain(|line| !line.starts_with("client trailer"));
    }
    // A malformed request is a stream error (RFC 9113 §8.1.1, RFC 9114 §4.1.2).
    if !cell.client.is_http1() && exchange.is_refused && response.start == "400" {
        let code = if cell.client == Protocol::H3 { 0x10e } else { 0x1 };
        *want = vec![format!("failure: reset {code:#x}")];
    }
}

/// The differences in one exchange, for which the origin got `requests`.
pub(super) fn compare_exchange(
    cell: Cell,
    exchange: &Exchange,
    requests: &[Message],
    received: &Received,
) -> Vec<String> {
    let mut want: Vec<String> = Vec::new();
    want.extend(
        exchange.origin_gets.iter().flat_map(|request| describe_message("origin", request)),
    );
    want.extend(exchange.interim.iter().flat_map(describe_interim));
    want.extend(describe_message("client", &exchange.client_gets));
    apply_exceptions(cell, exchange, received, &mut want);

    let mut sent = Vec::from_iter(requests.iter().map(|one| describe_message("origin", one)));
    // Retries depend on a budget that all cells share, and on which connections were idle.
    if ["503", NO_ANSWER].contains(&exchange.response.start.as_str()) {
        sent.dedup();
    }
    let mut got = sent.concat();
    got.extend(received.interims.iter().flat_map(describe_interim));
    got.extend(describe_response(exchange, received));
    got.extend(received.failure.iter().map(|failure| format!("failure: {failure}")));

    let mut lines = Vec::new();
    for line in want {
        match got.iter().position(|other| *other == line) {
            Some(index) => drop(got.remove(index)),
            None => lines.push(format!("- {line}")),
        }
    }
    lines.extend(got.iter().map(|line| format!("+ {line}")));
    lines
}

fn describe_response(exchange: &Exchange, received: &Received) -> Vec<String> {
    let Some(head) = &received.response else { return Vec::new() };
    if exchange.is_refused && head.start == exchange.client_gets.start {
        return describe_message("client", &Message::new(&head.start));
    }
    let mut response = head.clone().streamed(received.body.clone().unwrap_or_default());
    if head.find_header("content-encoding") == Some("dcz") {
        // Its bytes, and so its tag and length, depend on the version of zstd.
        let decoded = decode_delta(&response.body, make_bundle("app-1.js").as_bytes());
        response = response.without("etag").without("content-length").streamed(decoded);
    }
    if head.find_header("content-encoding") == Some("gzip")
        && head.find_header("content-length").is_none()
    {
        // The bytes of a stream depend on how the original arrives.
        let decoded = read_to_string(GzDecoder::new(&response.body[..]));
        response = response.streamed(decoded.unwrap_or_default());
    }
    let is_trailers_only = head.find_header("grpc-status").is_some();
    if is_trailers_only && head.find_header("content-length") == Some("0") {
        response = response.without("content-length"); // HTTP/1.1 has no other way to end there
    }
    let mut lines = describe_message("client", &response);
    if exchange.client_gets.find_header("x-function").is_some() {
        lines.retain(|line| !line.starts_with("client header server-timing: function;dur=")); // its CPU time
    }
    if is_trailers_only && received.body.is_some() {
        lines.push("client got a DATA frame, which gRPC rejects here".to_owned());
    }
    lines
}

fn describe_interim(interim: &Message) -> Vec<String> {
    let name = format!("interim {}", interim.start);
    let mut lines = describe_headers(&format!("{name} header"), &interim.headers);
    lines.push(name);
    lines
}

fn describe_message(side: &str, message: &Message) -> Vec<String> {
    let mut lines = vec![format!("{side} {}", message.start)];
    lines.extend(describe_headers(&format!("{side} header"), &message.headers));
    match str::from_utf8(&message.body) {
        Ok("") => {}
        Ok(text) if text.len() < 400 => lines.push(format!("{side} body {text:?}")),
        _ => {
            let mut hasher = DefaultHasher::new();
            hasher.write(&message.body);
            lines.push(format!(
                "{side} body of {} bytes, hash {:x}",
                message.body.len(),
                hasher.finish()
            ));
        }
    }
    lines.extend(describe_headers(&format!("{side} trailer"), &message.trailers));
    lines
}

/// One line for each name: only the order of its values has a meaning (RFC 9110 §5.3).
fn describe_headers(prefix: &str, headers: &[(String, String)]) -> Vec<String> {
    let mut values: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, value) in headers.iter().filter(|header| !IGNORED.contains(&header.0.as_str())) {
        values.entry(name.as_str()).or_default().push(value.as_str());
    }
    // Only responses name their route.
    values.retain(|name, _| *name != "via" || prefix.starts_with("origin"));
    // Every route adds the client's address, and no other.
    values.retain(|name, all| *name != "x-forwarded-for" || *all != ["127.0.0.1"]);
    values.iter().map(|(name, all)| format!("{prefix} {name}: {}", all.join(" | "))).collect()
}

/// Prints each difference once, with all cells that have it.
pub(super) fn format_report(differences: &[Difference]) -> String {
    let mut groups: BTreeMap<(&str, &[String]), Vec<Cell>> = BTreeMap::new();
    for one in differences {
        groups.entry((one.row.as_str(), one.lines.as_slice())).or_default().push(one.cell);
    }
    let mut report = vec![format!("{} differences (- missing, + unexpected)", differences.len())];
    for ((row, lines), cells) in groups {
        report.push(format!("{row}, in {} cells", cells.len()));
        report.extend(format_cells(&cells));
        report.extend(lines.iter().map(|line| format!("    {line:.300}")));
    }
    report.join("\n")
}

/// One line for each set of clients.
fn format_cells(cells: &[Cell]) -> Vec<String> {
    let mut clients: BTreeMap<(Route, OriginProtocol), BTreeSet<Protocol>> = BTreeMap::new();
    for cell in cells {
        clients.entry((cell.route, cell.origin)).or_default().insert(cell.client);
    }
    let mut routes: BTreeMap<BTreeSet<Protocol>, Vec<String>> = BTreeMap::new();
    for ((route, origin), set) in clients {
        routes.entry(set).or_default().push(format!("{route:?}>{origin:?}"));
    }
    routes.iter().map(|(set, all)| format!("  {set:?} via {}", all.join(" "))).collect()
}
