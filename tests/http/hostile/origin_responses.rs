//! Broken or malicious answers of origins: none reaches another client, or damages a connection to
//! the origin or the store.
//!
//! hyper accepts a bare LF as a line end in answers, merges equal lengths, decodes `chunked` at the
//! end of a list, reads to the end of the connection without it, and drops bytes after an answer
//! together with the connection. The edge also refuses codings other than a single `chunked`, sends
//! one plain length to clients, and closes a connection after an answer with both a length and a
//! coding.

use meridian_tests::edge::{ClientProtocol, EdgeProcess};
use meridian_tests::raw_client::{RawEvent, RawResponse};
use meridian_tests::raw_origin::{
    RawOrigin, RawScript, ok_response, send_and_close, send_and_keep_open,
};

use crate::hostile::client::Client;

/// What a client may get.
#[derive(Debug, Clone, Copy)]
enum Want {
    /// 502, without any part of the answer.
    Refused,
    /// A status and this body.
    Used(u16, &'static str),
    /// A head and an incomplete body: the connection ends within it.
    BreaksOff,
}

use Want::{BreaksOff, Refused, Used};

/// The text after the status line; `@` is replaced by a field that makes it storable. `close`: the
/// origin closes the connection after it.
type Row = (&'static str, &'static str, bool, Want);

const FRAMING: &[Row] = &[
    ("sound", "HTTP/1.1 200 OK\r\n@Content-Length: 4\r\n\r\nbody", false, Used(200, "body")),
    (
        "a length beside chunks",
        "HTTP/1.1 200 OK\r\n@Content-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n",
        false,
        Used(200, "body"),
    ),
    (
        "two lengths",
        "HTTP/1.1 200 OK\r\n@Content-Length: 4\r\nContent-Length: 5\r\n\r\nbody",
        true,
        Refused,
    ),
    (
        "two equal lengths",
        "HTTP/1.1 200 OK\r\n@Content-Length: 4\r\nContent-Length: 4\r\n\r\nbody",
        false,
        Used(200, "body"),
    ),
    (
        "a list of lengths",
        "HTTP/1.1 200 OK\r\n@Content-Length: 4, 4\r\n\r\nbody",
        false,
        Used(200, "body"),
    ),
    ("+4", "HTTP/1.1 200 OK\r\n@Content-Length: +4\r\n\r\nbody", true, Refused),
    ("0x4", "HTTP/1.1 200 OK\r\n@Content-Length: 0x4\r\n\r\nbody", true, Refused),
    ("-4", "HTTP/1.1 200 OK\r\n@Content-Length: -4\r\n\r\nbody", true, Refused),
    (
        "beyond 64 bits",
        "HTTP/1.1 200 OK\r\n@Content-Length: 99999999999999999999\r\n\r\nbody",
        true,
        Refused,
    ),
    (
        "leading zeros",
        "HTTP/1.1 200 OK\r\n@Content-Length: 0004\r\n\r\nbody",
        false,
        Used(200, "body"),
    ),
    (
        "bytes behind the answer that are an answer",
        "HTTP/1.1 200 OK\r\n@Content-Length: 4\r\n\r\nbodyHTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nevil",
        false,
        Used(200, "body"),
    ),
    (
        "bytes behind the last chunk",
        "HTTP/1.1 200 OK\r\n@Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nevil",
        false,
        Used(200, "body"),
    ),
    (
        "204 with a body that is an answer",
        "HTTP/1.1 204 No Content\r\n@Content-Length: 41\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nevil",
        false,
        Used(204, ""),
    ),
    (
        "204 in chunks",
        "HTTP/1.1 204 No Content\r\n@Transfer-Encoding: chunked\r\n\r\n4\r\nevil\r\n0\r\n\r\n",
        false,
        Used(204, ""),
    ),
    (
        "304 unasked, with a body",
        "HTTP/1.1 304 Not Modified\r\n@Content-Length: 41\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nevil",
        false,
        Refused,
    ),
    (
        "a body that ends early",
        "HTTP/1.1 200 OK\r\n@Content-Length: 40\r\n\r\nbody",
        true,
        BreaksOff,
    ),
    (
        "chunks that are none",
        "HTTP/1.1 200 OK\r\n@Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\nzz\r\n\r\n",
        false,
        BreaksOff,
    ),
    (
        "a chunk that is longer than it says",
        "HTTP/1.1 200 OK\r\n@Transfer-Encoding: chunked\r\n\r\n4\r\nbodyHTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nevil",
        false,
        BreaksOff,
    ),
    (
        "a chunk of 2^64",
        "HTTP/1.1 200 OK\r\n@Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n10000000000000000\r\n",
        false,
        BreaksOff,
    ),
    (
        "chunks without an end",
        "HTTP/1.1 200 OK\r\n@Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n",
        true,
        BreaksOff,
    ),
    (
        "a coding that is not undone here",
        "HTTP/1.1 200 OK\r\n@Transfer-Encoding: gzip\r\n\r\nbody",
        true,
        Refused,
    ),
    (
        "gzip, chunked",
        "HTTP/1.1 200 OK\r\n@Transfer-Encoding: gzip, chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n",
        false,
        Refused,
    ),
    (
        "chunked twice",
        "HTTP/1.1 200 OK\r\n@Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n",
        false,
        Refused,
    ),
    (
        "HTTP/1.0 in chunks",
        "HTTP/1.0 200 OK\r\n@Transfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n",
        true,
        Used(200, "body"),
    ),
    ("HTTP/1.0 to the end", "HTTP/1.0 200 OK\r\n@\r\nbody", true, Used(200, "body")),
    ("HTTP/1.1 to the end", "HTTP/1.1 200 OK\r\n@\r\nbody", true, Used(200, "body")),
];

const HEADS: &[Row] = &[
    (
        "no text behind the status",
        "HTTP/1.1 200\r\n@Content-Length: 4\r\n\r\nbody",
        false,
        Used(200, "body"),
    ),
    ("a status below 100", "HTTP/1.1 099 OK\r\n@Content-Length: 4\r\n\r\nbody", true, Refused),
    (
        "a status of four digits",
        "HTTP/1.1 2000 OK\r\n@Content-Length: 4\r\n\r\nbody",
        true,
        Refused,
    ),
    ("a negative status", "HTTP/1.1 -20 OK\r\n@Content-Length: 4\r\n\r\nbody", true, Refused),
    ("no status", "HTTP/1.1 OK\r\n@Content-Length: 4\r\n\r\nbody", true, Refused),
    ("HTTP/0.9", "body without a head", true, Refused),
    ("HTTP/3.0", "HTTP/3.0 200 OK\r\n@Content-Length: 4\r\n\r\nbody", true, Refused),
    ("the preface of HTTP/2", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", true, Refused),
    ("frames of HTTP/2", "\0\0\0\x04\0\0\0\0\0\0\0\0\x04\x01\0\0\0\0", true, Refused),
    ("nothing at all", "", true, Refused),
    (
        "switched protocols unasked",
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\nevil",
        false,
        Refused,
    ),
    (
        "NUL in a value",
        "HTTP/1.1 200 OK\r\n@X: a\0b\r\nContent-Length: 4\r\n\r\nbody",
        true,
        Refused,
    ),
    (
        "bare CR in a value",
        "HTTP/1.1 200 OK\r\n@X: a\rSet-Cookie: evil\r\nContent-Length: 4\r\n\r\nbody",
        true,
        Refused,
    ),
    (
        "a space before the colon",
        "HTTP/1.1 200 OK\r\n@Content-Length : 4\r\n\r\nbody",
        true,
        Used(200, "body"),
    ),
    (
        "a folded value",
        "HTTP/1.1 200 OK\r\n@X: a\r\n b\r\nContent-Length: 4\r\n\r\nbody",
        true,
        Refused,
    ),
    (
        "a line without a colon",
        "HTTP/1.1 200 OK\r\n@evil\r\nContent-Length: 4\r\n\r\nbody",
        true,
        Refused,
    ),
    (
        "bare LF at the ends of lines",
        "HTTP/1.1 200 OK\n@Content-Length: 4\n\nbody",
        false,
        Used(200, "body"),
    ),
];

/// The bytes of a row; `storable` replaces `@`.
fn bytes(row: &Row, storable: bool) -> RawScript {
    let lifetime = if storable { "Cache-Control: max-age=60\r\n" } else { "" };
    let text = row.1.replace('@', lifetime);
    if row.2 { send_and_close(text) } else { send_and_keep_open(text) }
}

/// An edge without retries or breakers, so that each answer shows its effect.
async fn edge_before(way: ClientProtocol, origin: &RawOrigin) -> EdgeProcess {
    EdgeProcess::with_protocol(way, &origin.address(), |edge| edge.site[0].resilience = Some(false))
        .await
}

fn get(path: &str) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nHost: h\r\n\r\n").into_bytes()
}

fn is_wanted(want: Want, next: &RawEvent) -> bool {
    match (want, next) {
        (Refused, RawEvent::Response(answer)) => {
            answer.status == 502 && !answer.text().contains("evil")
        }
        (Used(status, body), RawEvent::Response(answer)) => {
            let lengths = answer.head.to_ascii_lowercase().matches("content-length").count();
            let length =
                answer.header("content-length").is_none_or(|l| l == body.len().to_string());
            answer.status == status && answer.text() == body && lengths <= 1 && length
        }
        (BreaksOff, RawEvent::End(rest)) => {
            let text = String::from_utf8_lossy(rest);
            !text.contains("evil") && !text.ends_with("\r\n0\r\n\r\n")
        }
        // Before the head was sent, a broken answer is a normal error.
        (BreaksOff, RawEvent::Response(answer)) => answer.status == 502,
        (Refused | Used(..), RawEvent::End(_)) => false,
    }
}

/// The result of the next request, on a new connection or on that of `client`.
async fn sound(client: &mut Client, path: &str) -> Option<String> {
    client.send(&get(path)).await;
    match client.next().await {
        RawEvent::Response(RawResponse { status: 200, body, .. }) if body == path.as_bytes() => {
            None
        }
        other => Some(format!("{path}: {other:?}")),
    }
}

async fn table(way: ClientProtocol, rows: &'static [Row]) {
    let origin = RawOrigin::start(move |request| {
        let target = request.target().to_owned();
        let row = target.strip_prefix("/row/").and_then(|rest| rest.split('/').next());
        match row.and_then(|number| rows.get(number.parse::<usize>().ok()?)) {
            Some(row) => bytes(row, target.ends_with("/stored")),
            None => ok_response("", &target),
        }
    })
    .await;
    let mut edge = edge_before(way, &origin).await;
    let mut wrong = Vec::new();
    for (number, row) in rows.iter().enumerate() {
        for (round, storable) in [(1, "/stored"), (2, "/stored"), (1, ""), (2, "")] {
            let place = format!("{} ({storable} {round})", row.0);
            let path = format!("/row/{number}{storable}");
            let mut client = Client::of(&edge).await;
            client.send(&get(&path)).await;
            let next = client.next().await;
            if !is_wanted(row.3, &next) {
                wrong.push(format!("{place}: wants {:?}, got {next:?}", row.3));
            }
            if matches!(next, RawEvent::Response(_)) {
                let own = format!("/own/{number}{storable}/{round}");
                wrong.extend(sound(&mut client, &own).await.map(|what| format!("{place}: {what}")));
            }
            let mut other = Client::of(&edge).await;
            for n in 0..3 {
                let path = format!("/other/{number}{storable}/{round}/{n}");
                wrong.extend(sound(&mut other, &path).await.map(|what| format!("{place}: {what}")));
            }
        }
        let asked = origin.requests_for(&format!("/row/{number}/stored")).len();
        let wanted = if matches!(row.3, Used(..)) { 1 } else { 2 };
        // A safe request is repeated once if its kept connection failed.
        if asked < wanted || (wanted == 1 && asked > 1) {
            wrong.push(format!("{}: asked {asked} times for what may be stored", row.0));
        }
    }
    wrong.extend(origin.malformed());
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
    assert!(edge.process().is_running() && !edge.process().stderr().contains("panicked"));
}

async fn answers_end_at_their_stated_length(way: ClientProtocol) {
    table(way, FRAMING).await;
}

async fn malformed_heads_reach_no_client(way: ClientProtocol) {
    table(way, HEADS).await;
}

async fn bodies_after_head_requests_reach_no_client(way: ClientProtocol) {
    let evil = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nevil";
    let origin = RawOrigin::start(move |request| match request.method() {
        "HEAD" => ok_response("", evil),
        _ => ok_response("", request.target()),
    })
    .await;
    let edge = edge_before(way, &origin).await;
    for round in 0..50 {
        let mut client = Client::of(&edge).await;
        client.send(format!("HEAD /{round} HTTP/1.1\r\nHost: h\r\n\r\n").as_bytes()).await;
        let RawEvent::Response(answer) = client.next_to("HEAD").await else { panic!("no answer") };
        assert_eq!(answer.status, 200);
        for n in 0..3 {
            assert_eq!(sound(&mut client, &format!("/own/{round}/{n}")).await, None);
        }
    }
}

async fn ambiguous_framing_ends_the_connection(way: ClientProtocol) {
    let both = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n";
    let origin = RawOrigin::start(move |request| match request.target() {
        "/both" => send_and_keep_open(both),
        target => ok_response("", target),
    })
    .await;
    let edge = edge_before(way, &origin).await;
    let mut client = Client::of(&edge).await;
    for path in ["/1", "/2"] {
        assert_eq!(sound(&mut client, path).await, None);
    }
    client.send(&get("/both")).await;
    assert!(is_wanted(Used(200, "body"), &client.next().await));
    assert_eq!(sound(&mut client, "/3").await, None);
    let used: Vec<usize> = origin.requests().iter().map(|request| request.connection).collect();
    assert_eq!(used, [0, 0, 0, 1], "a sound connection is kept, this one is not");
}

async fn interim_answers_are_not_final_ones(way: ClientProtocol) {
    let flood = "HTTP/1.1 103 Early Hints\r\nLink: </evil>\r\n\r\n".repeat(2_000);
    let origin = RawOrigin::start(move |request| match request.target() {
        "/flood" => {
            send_and_keep_open(format!("{flood}HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nbody"))
        }
        "/endless" => send_and_close(flood.clone()),
        target => ok_response("", target),
    })
    .await;
    let edge = edge_before(way, &origin).await;
    let rows = [("/flood", Used(200, "body")), ("/endless", Refused)];
    for (path, want) in rows {
        let mut client = Client::of(&edge).await;
        client.send(&get(path)).await;
        let next = client.next().await;
        assert!(is_wanted(want, &next), "{path}: {next:?}");
        assert_eq!(sound(&mut client, "/own").await, None);
    }
}

async fn refuses_oversized_heads_within_limited_memory(way: ClientProtocol) {
    let origin = RawOrigin::start(|request| match request.target() {
        "/large" => {
            send_and_close(format!("HTTP/1.1 200 OK\r\nX: {}\r\n\r\n", "y".repeat(8 << 20)))
        }
        "/many" => send_and_close(format!("HTTP/1.1 200 OK\r\n{}\r\n", "X: y\r\n".repeat(10_000))),
        target => ok_response("", target),
    })
    .await;
    let edge = edge_before(way, &origin).await;
    for path in ["/large", "/many"] {
        let mut client = Client::of(&edge).await;
        client.send(&get(path)).await;
        let next = client.next().await;
        assert!(is_wanted(Refused, &next), "{path}: {next:?}");
        assert_eq!(sound(&mut client, "/own").await, None);
    }
}

all_ways! {
    answers_end_at_their_stated_length,
    malformed_heads_reach_no_client,
    bodies_after_head_requests_reach_no_client,
    ambiguous_framing_ends_the_connection,
    interim_answers_are_not_final_ones,
    refuses_oversized_heads_within_limited_memory,
}
