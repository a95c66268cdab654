//! Request smuggling over HTTP/1: no hidden requests, no mixed-up answers.
//!
//! # What hyper refuses
//! hyper answers a malformed head with a bare 400 and closes the connection. It refuses:
//! - lengths that are not digits, that differ, or that are a list
//! - `Transfer-Encoding` with HTTP/1.0, or without `chunked` as its last coding
//! - invalid, overflowing or mismatched chunk sizes, and bare LF in chunk lines
//! - folded lines, control characters, bare CR, and spaces in or after field names
//!
//! hyper accepts some ambiguous heads. It ignores codings before `chunked`. It drops
//! `Content-Length` if there is a `Transfer-Encoding`, and closes the connection after the answer.
//! It keeps one of several equal lengths, and takes a bare LF as the end of a head line.
//!
//! # What the edge adds
//! - It refuses a bare LF in a head (`edge/http/src/http1_framing.rs`).
//! - It refuses codings other than a single `chunked` (`edge/http/src/ambiguous_request.rs`).
//! - It sends lengths upstream as plain numbers, and `Host` as one host with a valid port.
//! - It closes the connection after each such refusal.
//!
//! The edge writes upstream requests anew from the parsed request, so an ambiguity in the client's
//! bytes does not reach the origin.

use meridian_tests::edge::{ClientProtocol, EdgeProcess};
use meridian_tests::raw_client::{RawClient, RawEvent, RawResponse};
use meridian_tests::raw_origin::{RawOrigin, ok_response};

use crate::hostile::smuggling_cases::{CHUNKS, CODINGS, LENGTHS, LINES, PLACES, Shape, Want};

/// When to send the request after an attempt on the same connection.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Followed {
    AtOnce,
    AfterTheAnswer,
}

/// An origin that names the request in its answer.
pub(crate) async fn echo() -> RawOrigin {
    RawOrigin::start(|request| ok_response("", &reported(request.target(), &request.body))).await
}

pub(crate) fn reported(target: &str, body: &[u8]) -> String {
    format!("{target} {}", String::from_utf8_lossy(body))
}

pub(crate) fn placed(bytes: &[u8], path: &str) -> Vec<u8> {
    bytes.split(|byte| *byte == b'@').collect::<Vec<_>>().join(path.as_bytes())
}

/// Sends an attempt and another request after it, and returns the first deviation.
async fn wrong_with(
    edge: &EdgeProcess,
    origin: &RawOrigin,
    path: &str,
    shape: &Shape,
    followed: Followed,
) -> Option<String> {
    let mut client = RawClient::connect(edge.url()).await;
    let (_, bytes, want) = shape;
    let mut bytes = placed(bytes, path);
    let follower = format!("GET {path}/follower HTTP/1.1\r\nHost: h\r\n\r\n");
    let mut answers = Vec::new();
    if followed == Followed::AtOnce {
        bytes.extend_from_slice(follower.as_bytes());
    }
    client.send(&bytes).await;
    let expected = match want {
        Want::GoesOn(requests) | Want::Ends(requests) => requests.len(),
        Want::Refused(_) | Want::Declined(_) | Want::Broken(_) => 1,
    };
    let rest = loop {
        match client.next_event().await {
            RawEvent::Response(answer) => answers.push(answer),
            RawEvent::End(rest) => break Some(rest),
        }
        if answers.len() == expected && followed == Followed::AfterTheAnswer {
            client.send(follower.as_bytes()).await;
        }
        if answers.len() > expected {
            break None;
        }
    };
    let seen: Vec<(String, String)> = origin
        .requests_for(path)
        .into_iter()
        .map(|request| {
            let rest = request.target().strip_prefix(path).unwrap_or_default().to_owned();
            (rest, String::from_utf8_lossy(&request.body).into_owned())
        })
        .collect();
    let ok = judge(want, path, &answers, rest.as_deref(), &seen);
    let answers: Vec<_> = answers.iter().map(|answer| (answer.status, answer.text())).collect();
    (!ok).then(|| format!("wants {want:?}, answers {answers:?}, end {rest:?}, origin saw {seen:?}"))
}

/// Compares the results with the expectation.
fn judge(
    want: &Want,
    path: &str,
    answers: &[RawResponse],
    end: Option<&[u8]>,
    seen: &[(String, String)],
) -> bool {
    let ended = end.is_some_and(<[u8]>::is_empty);
    let statuses: Vec<u16> = answers.iter().map(|answer| answer.status).collect();
    match want {
        Want::Refused(status) => ended && statuses == [*status] && seen.is_empty(),
        Want::Declined(status) => {
            let follower = [("/follower".to_owned(), String::new())];
            statuses == [*status, 200] && seen == follower
        }
        Want::Broken(allowed) => {
            let is_allowed = statuses.iter().all(|status| allowed.contains(status));
            let only_own = seen.iter().all(|(rest, body)| rest.is_empty() && body == "hello");
            ended && statuses.len() <= 1 && is_allowed && only_own && seen.len() <= 1
        }
        Want::GoesOn(requests) | Want::Ends(requests) => {
            let mut all: Vec<(String, String)> = requests
                .iter()
                .map(|(rest, body)| ((*rest).to_owned(), (*body).to_owned()))
                .collect();
            let goes_on = matches!(want, Want::GoesOn(_));
            if goes_on {
                all.push(("/follower".to_owned(), String::new()));
            }
            let own =
                all.iter().map(|(rest, body)| reported(&format!("{path}{rest}"), body.as_bytes()));
            let reported: Vec<String> = answers.iter().map(RawResponse::text).collect();
            seen == all && reported == own.collect::<Vec<_>>() && (goes_on || ended)
        }
    }
}

async fn table(way: ClientProtocol, name: &str, shapes: &[Shape]) {
    let origin = echo().await;
    let mut edge = EdgeProcess::with_protocol(way, &origin.address(), |_| {}).await;
    let mut wrong = Vec::new();
    for (number, shape) in shapes.iter().enumerate() {
        for followed in [Followed::AtOnce, Followed::AfterTheAnswer] {
            let path = format!("/{name}-{number}-{followed:?}");
            if let Some(what) = wrong_with(&edge, &origin, &path, shape, followed).await {
                wrong.push(format!("{} ({followed:?}): {what}", shape.0));
            }
            // Another client, which may use the same connections to the origin.
            let next = format!("GET /next{path} HTTP/1.1\r\nHost: h\r\n\r\n");
            let mut client = RawClient::connect(edge.url()).await;
            client.send(next.as_bytes()).await;
            match client.next_event().await {
                RawEvent::Response(answer)
                    if answer.text() == reported(&format!("/next{path}"), b"") => {}
                other => wrong.push(format!("another client, after {}: {other:?}", shape.0)),
            }
        }
    }
    let smuggled = |target: &str| target.ends_with("/smuggled");
    wrong.extend(origin.requests().iter().filter(|r| smuggled(r.target())).map(|r| r.head.clone()));
    wrong.extend(origin.malformed());
    assert!(wrong.is_empty(), "{} of {}:\n{}", wrong.len(), shapes.len(), wrong.join("\n\n"));
    assert!(edge.process().is_running() && !edge.process().stderr().contains("panicked"));
}

async fn lengths_are_unambiguous(way: ClientProtocol) {
    table(way, "lengths", LENGTHS).await;
}

async fn transfer_codings_are_unambiguous(way: ClientProtocol) {
    table(way, "codings", CODINGS).await;
}

async fn chunks_are_complete_or_the_message_is_refused(way: ClientProtocol) {
    table(way, "chunks", CHUNKS).await;
}

async fn lines_end_with_crlf_without_control_characters(way: ClientProtocol) {
    table(way, "lines", LINES).await;
}

async fn messages_have_one_host_and_end_before_the_next(way: ClientProtocol) {
    table(way, "places", PLACES).await;
}

#[test]
fn detects_smuggled_requests_and_swapped_answers() {
    let answer = |text: &str| RawResponse { status: 200, head: String::new(), body: text.into() };
    let seen = |rest: &str| (rest.to_owned(), String::new());
    let want = Want::GoesOn(&[("", "")]);
    let sound = [answer("/a "), answer("/a/follower ")];
    let judged = |answers: &[RawResponse], seen: &[(String, String)]| {
        judge(&want, "/a", answers, None, seen)
    };
    assert!(judged(&sound, &[seen(""), seen("/follower")]));
    assert!(!judged(&sound, &[seen(""), seen("/smuggled"), seen("/follower")]), "smuggled");
    let swapped = [answer("/a/follower "), answer("/a ")];
    assert!(!judged(&swapped, &[seen(""), seen("/follower")]), "swapped");
    assert!(!judged(&[answer("/a "), answer("/a ")], &[seen(""), seen("/follower")]), "repeated");
}

both_ways! {
    lengths_are_unambiguous,
    transfer_codings_are_unambiguous,
    chunks_are_complete_or_the_message_is_refused,
    lines_end_with_crlf_without_control_characters,
    messages_have_one_host_and_end_before_the_next,
}
