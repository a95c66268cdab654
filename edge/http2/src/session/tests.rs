//! Frames of a client, and what the server makes of them.

use std::iter;

use proptest::prelude::*;

use super::receive::{Event, MAX_WASTED};
use super::*;
use crate::decoder::decode_block;
use crate::frame::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, GOAWAY, HAS_PRIORITY, HEADERS, PADDED, PING,
    PREFACE, PRIORITY, PRIORITY_UPDATE, RST_STREAM, SETTINGS, WINDOW_UPDATE,
};

const LIMITS: Limits = Limits { streams: 3, headers: HeaderLimits { size: 1_000, count: 100 } };
/// `GET /` over HTTP.
const GET: &[u8] = b"\x82\x86\x84";
const WHOLE: u8 = END_HEADERS | END_STREAM;

fn frame(kind: u8, flags: u8, id: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    Frame { kind, flags, id, payload }.write(&mut bytes);
    bytes
}

fn setting(name: u16, value: u32) -> Vec<u8> {
    frame(SETTINGS, 0, 0, &[&name.to_be_bytes()[..], &value.to_be_bytes()].concat())
}

fn update(id: u32, increment: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, id, &increment.to_be_bytes())
}

/// Opens a stream whose content follows, with a length of one digit.
fn upload(id: u32, length: Option<u8>) -> Vec<u8> {
    let length = length.map_or(Vec::new(), |length| vec![0x0f, 0x0d, 1, b'0' + length]);
    frame(HEADERS, END_HEADERS, id, &[GET, &length].concat())
}

/// A connection after the preface and the settings of both sides.
fn connected() -> Session {
    let mut session = Session::new(LIMITS);
    events(&mut session, &[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat());
    session.output().clear();
    session
}

/// The events in words; a fault ends them.
fn events(session: &mut Session, mut bytes: &[u8]) -> Vec<String> {
    let mut said = Vec::new();
    loop {
        said.push(match session.read_event(&mut bytes) {
            Ok(None) => return said,
            Ok(Some(Event::Request(id, _, opened))) => format!("request {id} {:?}", opened.body),
            Ok(Some(Event::Data(id, bytes, is_last))) => {
                format!("data {id} {} {is_last}", bytes.len())
            }
            Ok(Some(Event::Trailers(id, fields))) => format!("trailers {id} {fields:?}"),
            Ok(Some(other)) => format!("{other:?}"),
            Err(fault) => return [said, vec![format!("{:?}", fault.code)]].concat(),
        });
    }
}

/// Takes the frames for the client: kind, flags, stream and payload.
fn sent(session: &mut Session) -> Vec<(u8, u8, u32, Vec<u8>)> {
    let output = std::mem::take(session.output());
    let mut bytes = output.as_slice();
    let frames = iter::from_fn(|| Frame::parse(&mut bytes).unwrap());
    let frames = frames.map(|one| (one.kind, one.flags, one.id, one.payload.to_vec())).collect();
    assert!(bytes.is_empty());
    frames
}

fn reset(id: u32, code: Code) -> (u8, u8, u32, Vec<u8>) {
    (RST_STREAM, 0, id, (code as u32).to_be_bytes().into())
}

fn away(last: u32, code: Code) -> (u8, u8, u32, Vec<u8>) {
    (GOAWAY, 0, 0, [last, code as u32].map(u32::to_be_bytes).concat())
}

fn answer(session: &mut Session, id: u32) {
    session.send_head(id, StatusCode::OK, iter::empty(), true);
}

#[test]
fn a_connection_begins_with_the_preface_and_settings() {
    assert_eq!(events(&mut Session::new(LIMITS), &PREFACE[..9]), [""; 0]);
    assert_eq!(events(&mut Session::new(LIMITS), b"GET / HTTP/1.1"), ["Protocol"]);
    let hasty = [PREFACE, &frame(HEADERS, WHOLE, 1, GET)].concat();
    assert_eq!(events(&mut Session::new(LIMITS), &hasty), ["Protocol"]);
}

#[test]
fn reads_padding_priorities_continuations_and_trailers() {
    let frames = [
        frame(PRIORITY, 0, 9, &[0; 5]),
        frame(77, 0, 0, b"an extension"),
        frame(HEADERS, PADDED | HAS_PRIORITY, 1, b"\x02\0\0\0\0\x10\x82\0\0"),
        frame(CONTINUATION, 0, 1, b"\x86"),
        frame(CONTINUATION, END_HEADERS, 1, b"\x84"),
        frame(DATA, PADDED, 1, b"\x01abc\0"),
        frame(HEADERS, WHOLE, 1, b"\0\x01x\x01y"),
    ];
    let mut session = connected();
    let want = ["request 1 Expected(None)", "data 1 3 false", r#"trailers 1 {"x": "y"}"#];
    assert_eq!(events(&mut session, &frames.concat()), want);
    assert_eq!(sent(&mut session), []);
}

#[test]
fn faults_end_the_connection() {
    let rows = [
        ("an even stream", frame(HEADERS, WHOLE, 6, GET), Code::Protocol),
        ("an earlier stream", frame(HEADERS, WHOLE, 1, GET), Code::Protocol),
        ("content before its head", frame(DATA, 0, 5, b"a"), Code::Protocol),
        ("content of the connection", frame(DATA, 0, 0, b"a"), Code::Protocol),
        ("a reset before its head", frame(RST_STREAM, 0, 5, &[0; 4]), Code::Protocol),
        ("a window before its head", update(5, 1), Code::Protocol),
        (
            "a stream that depends on itself",
            frame(PRIORITY, 0, 3, &[0, 0, 0, 3, 0]),
            Code::Protocol,
        ),
        (
            "a request that depends on itself",
            frame(HEADERS, WHOLE | HAS_PRIORITY, 5, &[&[0, 0, 0, 5, 0], GET].concat()),
            Code::Protocol,
        ),
        (
            "a priority update on a stream",
            frame(PRIORITY_UPDATE, 0, 3, &[0, 0, 0, 3]),
            Code::Protocol,
        ),
        ("a push", frame(5, 0, 3, &[0; 4]), Code::Protocol),
        ("a lone continuation", frame(CONTINUATION, 0, 3, &[]), Code::Protocol),
        ("a frame in a block", [frame(HEADERS, 0, 5, GET), update(0, 1)].concat(), Code::Protocol),
        ("too much padding", frame(DATA, PADDED, 3, b"\x02a"), Code::Protocol),
        ("a ping of a stream", frame(PING, 0, 3, &[0; 8]), Code::Protocol),
        ("an empty increment", update(0, 0), Code::Protocol),
        ("small frames", setting(frame::MAX_FRAME_SIZE, 0x3fff), Code::Protocol),
        ("the head of a long frame", vec![0, 0x40, 1, DATA, 0, 0, 0, 0, 3], Code::FrameSize),
        ("a large window", update(0, frame::MAX_U31), Code::FlowControl),
        ("a large first window", setting(frame::INITIAL_WINDOW_SIZE, 1 << 31), Code::FlowControl),
        ("an unknown field", frame(HEADERS, WHOLE, 5, b"\xff\x00"), Code::Compression),
        (
            "endless empty continuations",
            [frame(HEADERS, 0, 5, GET), frame(CONTINUATION, 0, 5, &[]).repeat(20_000)].concat(),
            Code::EnhanceYourCalm,
        ),
        (
            "one field 9,000 times",
            frame(HEADERS, WHOLE, 5, &[b"\x40\x01x\x01y".as_slice(), &[0xbe; 9_000]].concat()),
            Code::EnhanceYourCalm,
        ),
    ];
    for (what, bytes, code) in rows {
        let mut session = connected();
        let said = events(&mut session, &[upload(3, None), bytes].concat());
        assert_eq!(said.last(), Some(&format!("{code:?}")), "{what}");
        assert_eq!(sent(&mut session), [away(3, code)], "{what}");
    }
}

#[test]
fn checks_the_length_of_each_frame_type() {
    type IsValid = fn(usize) -> bool;
    let rows: [(u8, u8, u32, IsValid); 14] = [
        // type, flags, stream
        (DATA, 0, 3, |_| true),
        (DATA, PADDED, 3, |length| length >= 1),
        (HEADERS, 0, 5, |_| true),
        (HEADERS, PADDED, 5, |length| length >= 1),
        (HEADERS, HAS_PRIORITY, 5, |length| length >= 5),
        (HEADERS, PADDED | HAS_PRIORITY, 5, |length| length >= 6),
        (PRIORITY, 0, 3, |length| length == 5),
        (RST_STREAM, 0, 3, |length| length == 4),
        (SETTINGS, 0, 0, |length| length.is_multiple_of(6)),
        (SETTINGS, ACK, 0, |length| length == 0),
        (PING, 0, 0, |length| length == 8),
        (GOAWAY, 0, 0, |length| length >= 8),
        (WINDOW_UPDATE, 0, 3, |length| length == 4),
        (PRIORITY_UPDATE, 0, 0, |length| length >= 4),
    ];
    for (kind, flags, id, is_valid) in rows {
        for length in 0..=13 {
            let mut session = connected();
            let bytes = frame(kind, flags, id, &vec![0; length]);
            events(&mut session, &[upload(3, None), bytes].concat());
            let is_refused = sent(&mut session).contains(&away(3, Code::FrameSize));
            assert_eq!(is_refused, !is_valid(length), "type {kind}, flags {flags}, {length} bytes");
        }
    }
}

#[test]
fn a_broken_rule_of_a_stream_ends_only_that() {
    let rows = [
        ("more than announced", frame(DATA, 0, 1, b"abc"), Code::Protocol),
        ("less than announced", frame(DATA, END_STREAM, 1, b"a"), Code::Protocol),
        ("early trailers", frame(HEADERS, WHOLE, 1, &[]), Code::Protocol),
        (
            "a second head",
            [frame(DATA, 0, 1, b"ab"), frame(HEADERS, WHOLE, 1, GET)].concat(),
            Code::Protocol,
        ),
        ("content after the end", frame(DATA, END_STREAM, 1, b"ab").repeat(2), Code::Closed),
        ("an empty increment", update(1, 0), Code::Protocol),
        ("a large window", update(1, frame::MAX_U31), Code::FlowControl),
    ];
    for (what, bytes, code) in rows {
        let mut session = connected();
        let late = [frame(DATA, 0, 1, b"a"), frame(HEADERS, WHOLE, 1, &[]), update(1, 1)].concat();
        let all = [upload(1, Some(2)), bytes, late, frame(HEADERS, WHOLE, 3, GET)].concat();
        assert!(
            events(&mut session, &all).ends_with(&["Reset(1)".into(), "request 3 None".into()]),
            "{what}"
        );
        assert_eq!(sent(&mut session), [reset(1, code)], "{what}");
    }
}

#[test]
fn refused_requests_still_fill_the_table() {
    let mut session = connected();
    let large = [GET, b"\x40\x01x\x01y", &[0xbe; 200]].concat();
    let frames =
        [frame(HEADERS, END_HEADERS, 1, &large), frame(HEADERS, WHOLE, 3, b"\x82\x40\x01a\x01b")];
    assert_eq!(events(&mut session, &frames.concat()), [""; 0]);
    let too_large = (HEADERS, WHOLE, 1, b"\x08\x03431".into());
    assert_eq!(sent(&mut session), [too_large, reset(1, Code::NoError), reset(3, Code::Protocol)]);
    let both = frame(HEADERS, WHOLE, 5, &[GET, b"\xbe\xbf"].concat());
    let Ok(Some(Event::Request(_, request, _))) = session.read_event(&mut both.as_slice()) else {
        panic!()
    };
    assert_eq!(format!("{:?}", request.headers()), r#"{"a": "b", "x": "y"}"#);
}

#[test]
fn streams_beyond_the_limit_are_refused() {
    let mut session = connected();
    let said =
        events(&mut session, &[1, 3, 5, 7].map(|id| frame(HEADERS, WHOLE, id, GET)).concat());
    assert_eq!((said.len(), sent(&mut session)), (3, vec![reset(7, Code::Refused)]));
    answer(&mut session, 3);
    assert_eq!(events(&mut session, &frame(HEADERS, WHOLE, 9, GET)), ["request 9 None"]);
}

#[test]
fn a_client_that_only_cancels_loses_its_connection() {
    let cancelled =
        |id| [frame(HEADERS, WHOLE, id, GET), frame(RST_STREAM, 0, id, &[0; 4])].concat();
    let mut session = connected();
    for id in (1..).step_by(4).take(5 * MAX_WASTED as usize) {
        events(&mut session, &[cancelled(id), frame(HEADERS, WHOLE, id + 2, GET)].concat());
        answer(&mut session, id + 2);
    }
    assert!(!session.is_finished(), "one that cancels every other request keeps it");
    let mut session = connected();
    let all: Vec<u8> = (1..).step_by(2).take(5 * MAX_WASTED as usize).flat_map(cancelled).collect();
    let said = events(&mut session, &all);
    let taken = said.iter().filter(|event| event.starts_with("request")).count();
    assert_eq!((taken, said.last().unwrap().as_str()), (1_004, "EnhanceYourCalm"));
    assert_eq!(
        sent(&mut session),
        [away(2_007, Code::NoError), away(2_007, Code::EnhanceYourCalm)]
    );
}

#[test]
fn content_waits_for_both_windows() {
    let mut session = connected();
    events(
        &mut session,
        &[setting(frame::INITIAL_WINDOW_SIZE, 10), frame(HEADERS, WHOLE, 1, GET)].concat(),
    );
    let body = vec![0; 100_000];
    let all = |session: &mut Session| -> usize {
        iter::repeat_with(|| session.send_data(1, &body, true)).take_while(|sent| *sent > 0).sum()
    };
    assert_eq!((all(&mut session), session.has_send_window()), (10, true));
    let less = [setting(frame::INITIAL_WINDOW_SIZE, 0), update(1, 15)].concat();
    assert_eq!(
        (events(&mut session, &less), all(&mut session)),
        (vec!["WindowUpdate(1)".into()], 5)
    );
    assert_eq!(
        events(&mut session, &setting(frame::INITIAL_WINDOW_SIZE, 1 << 20)),
        ["WindowUpdateAll"]
    );
    assert_eq!((all(&mut session), session.has_send_window()), (65_535 - 15, false));
    assert!(sent(&mut session).iter().all(|frame| frame.3.len() <= frame::MAX_SENT));
    session.send_data(1, &[], true);
    assert_eq!(sent(&mut session), [(DATA, END_STREAM, 1, Vec::new())], "the end needs no room");
}

#[test]
fn uploads_that_stall_leave_the_rest_of_the_window_to_others() {
    let mut session = connected();
    let piece = |id| frame(DATA, 0, id, &[0; 1 << 14]);
    let fill = |id| [upload(id, None), piece(id).repeat(STREAM_WINDOW as usize >> 14)].concat();
    events(&mut session, &[fill(1), fill(3), upload(5, None)].concat());
    for _ in 0..400 {
        assert_eq!(events(&mut session, &piece(5)), ["data 5 16384 false"]);
        session.release_capacity(5, 1 << 14);
    }
    assert_eq!(events(&mut session, &piece(1)), ["Reset(1)"], "it exceeds its own window");
    assert_eq!(sent(&mut session).last(), Some(&reset(1, Code::FlowControl)));
    assert_eq!(session.recv_window.buffered(), STREAM_WINDOW);
}

#[test]
fn content_beyond_the_window_of_the_connection_ends_it() {
    let mut session = connected();
    session.limits.streams = 5;
    let piece = |id| frame(DATA, 0, id, &[0; 1 << 14]);
    let fill = |id| [upload(id, None), piece(id).repeat(STREAM_WINDOW as usize >> 14)].concat();
    let said = events(&mut session, &[1, 3, 5, 7, 9].map(fill).concat());
    assert_eq!(said.last().unwrap(), "FlowControl");
    assert_eq!(sent(&mut session), [away(9, Code::FlowControl)]);
}

#[test]
fn frames_on_a_stream_that_the_client_closed_are_errors() {
    let mut session = connected();
    events(&mut session, &[upload(1, None), frame(RST_STREAM, 0, 1, &[0; 4])].concat());
    assert_eq!(events(&mut session, &frame(DATA, 0, 1, b"a").repeat(3)), [""; 0]);
    assert_eq!(sent(&mut session), [reset(1, Code::Closed)]);
    assert_eq!(events(&mut session, &frame(HEADERS, WHOLE, 1, GET)), ["Closed"]);
}

#[test]
fn a_goaway_of_the_client_does_not_refuse_its_requests() {
    let frames = [frame(GOAWAY, 0, 0, &[0; 8]), frame(HEADERS, WHOLE, 1, GET)];
    assert_eq!(events(&mut connected(), &frames.concat()), ["request 1 None"]);
}

#[test]
fn long_heads_go_in_several_frames_without_fields_of_connections() {
    let mut session = connected();
    events(&mut session, &frame(HEADERS, WHOLE, 1, GET));
    let long = [b'x'; 40_000];
    let fields: [HeaderPair<'_>; 2] = [(b"connection", b"close"), (b"link", &long)];
    session.send_head(1, StatusCode::FOUND, fields.into_iter(), true);
    let frames = sent(&mut session);
    let kinds = Vec::from_iter(frames.iter().map(|frame| (frame.0, frame.1)));
    assert_eq!(kinds, [(HEADERS, END_STREAM), (CONTINUATION, 0), (CONTINUATION, END_HEADERS)]);
    let (block, mut read) =
        (Vec::from_iter(frames.into_iter().flat_map(|frame| frame.3)), Vec::new());
    decode_block(&mut Table::new(), &block, usize::MAX, |name, value| {
        read.push([name, value].concat())
    })
    .unwrap();
    assert_eq!(read, [b":status302".to_vec(), [b"link".as_slice(), &long].concat()]);
}

#[test]
fn a_graceful_end_loses_no_request_that_is_under_way() {
    let mut session = connected();
    session.graceful_shutdown();
    assert_eq!(
        sent(&mut session),
        [away(frame::MAX_U31, Code::NoError), (PING, 0, 0, SHUTDOWN_PING.into())]
    );
    let frames = [
        frame(HEADERS, WHOLE, 1, GET),
        frame(PING, ACK, 0, &SHUTDOWN_PING),
        frame(HEADERS, WHOLE, 3, GET),
    ];
    assert_eq!(events(&mut session, &frames.concat()), ["request 1 None"]);
    assert_eq!((sent(&mut session), session.is_finished()), (vec![away(1, Code::NoError)], false));
    answer(&mut session, 1);
    assert!(session.is_finished());
}

/// Frames that are mostly in order, so that a connection gets far before its fault.
fn any_frame() -> impl Strategy<Value = (u8, u8, u32, Vec<u8>)> {
    let flags = prop::sample::select(vec![0, END_STREAM, PADDED]);
    prop_oneof![
        30 => prop::sample::select(vec![END_HEADERS, WHOLE]).prop_map(|flags| (HEADERS, flags, 0, GET.into())),
        30 => (flags, 1..4_u32, 1..=1_usize << 14).prop_map(|(flags, back, length)| (DATA, flags, back, vec![0; length])),
        10 => (1..4_u32).prop_map(|back| (RST_STREAM, 0, back, vec![0; 4])),
        10 => (1..4_u32, any::<[u8; 2]>()).prop_map(|(back, [a, b])| (WINDOW_UPDATE, 0, back, vec![0, 0, a, b])),
        1 => (0..11_u8, any::<u8>(), 0..4_u32, prop::collection::vec(any::<u8>(), 0..12)),
    ]
}

proptest! {
    #[test]
    fn any_frames_keep_the_limits_and_lose_no_window(steps in prop::collection::vec((any_frame(), 0..4_u8), 0..80)) {
        let (mut session, mut next) = (connected(), 1_u32);
        for ((kind, flags, back, payload), action) in steps {
            let id = next.checked_sub(2 * back).unwrap_or(1);
            next += if back == 0 { 2 } else { 0 };
            let bytes = frame(kind, flags, id, &payload);
            if session.read_event(&mut bytes.as_slice()).is_err() {
                prop_assert_eq!(sent(&mut session).last().map(|frame| frame.0), Some(GOAWAY));
                break;
            }
            match action {
                0 => session.release_capacity(id, payload.len()),
                1 => drop(session.send_data(id, &payload, payload.len().is_multiple_of(2))),
                _ => {}
            }
            let held: u32 = session.streams.values().map(|stream| stream.recv_window.buffered()).sum();
            prop_assert_eq!(session.recv_window.buffered(), held);
            prop_assert!(session.streams.len() <= 3 && session.send_window >= 0);
            prop_assert!(session.streams.values().all(|stream| stream.is_receiving || stream.is_sending));
        }
    }

    #[test]
    fn any_block_is_read_or_refused(block in prop::collection::vec(any::<u8>(), 0..60)) {
        let mut session = connected();
        let said = events(&mut session, &frame(HEADERS, WHOLE, 1, &[GET, &block].concat()));
        prop_assert!(said == ["request 1 None"] || !sent(&mut session).is_empty());
    }
}

/// The sum of the window updates in the output, for the connection and for stream 1.
fn take_credit(session: &mut Session) -> [u32; 2] {
    let frames = sent(session);
    [0, 1].map(|id| {
        let updates = frames.iter().filter(|one| (one.0, one.2) == (WINDOW_UPDATE, id));
        updates.map(|one| u32::from_be_bytes(one.3[..].try_into().unwrap())).sum()
    })
}

#[test]
fn the_connection_grows_with_a_stream_and_shrinks_as_its_credit_is_used() {
    const GROWTH: u32 = 4 << 20;
    let mut session = connected();
    events(&mut session, &[upload(1, None), upload(3, None)].concat());
    session.resize_window(1, STREAM_WINDOW + GROWTH);
    session.release_capacity(1, 0);
    assert_eq!(take_credit(&mut session), [GROWTH; 2]);
    session.reset(1, Code::NoError);
    assert_eq!(session.surplus_window(), GROWTH);
    for _ in 0..GROWTH >> 14 {
        events(&mut session, &frame(DATA, 0, 3, &[0; 1 << 14]));
        session.release_capacity(3, 1 << 14);
    }
    assert_eq!((take_credit(&mut session), session.surplus_window()), ([0; 2], 0));
}

/// A client that has sent two requests.
fn start_client(method: &str) -> Session {
    let mut session = Session::for_client(LIMITS.headers);
    events(&mut session, &setting(frame::MAX_CONCURRENT_STREAMS, 2));
    let mut send = || session.send_request(iter::once((&b":method"[..], method.as_bytes())), true);
    assert_eq!([send(), send(), send()], [Some(1), Some(3), None]);
    session.output().clear();
    session
}

#[test]
fn a_malformed_response_ends_only_its_stream() {
    let head = |block: &[u8]| frame(HEADERS, END_HEADERS, 1, block);
    let two_bytes = b"\x88\x0f\x0d\x012";
    for (what, frames) in [
        ("no status", head(b"\x00\x01a\x03200")),
        ("two statuses", head(b"\x88\x88")),
        ("a path", head(b"\x88\x84")),
        ("101", head(b"\x08\x03101")),
        ("only 103", frame(HEADERS, WHOLE, 1, b"\x08\x03103")),
        ("upper case", head(b"\x88\x00\x01A\x01b")),
        ("a line break", head(b"\x88\x00\x01a\x03b\nc")),
        ("transfer-encoding", head(b"\x88\xb9")),
        ("too many headers", head(&[&[0x88][..], &[0x95; 101]].concat())),
        ("a signed length", head(b"\x88\x0f\x0d\x02+2")),
        ("data first", frame(DATA, 0, 1, b"a")),
        ("no body", frame(HEADERS, WHOLE, 1, two_bytes)),
        ("too short", [head(two_bytes), frame(DATA, END_STREAM, 1, b"a")].concat()),
        ("too long", [head(two_bytes), frame(DATA, 0, 1, b"abc")].concat()),
        ("two heads", [head(b"\x88"), frame(HEADERS, WHOLE, 1, b"\x88")].concat()),
        ("beyond the window", [head(b"\x88"), frame(DATA, 0, 1, &[0; 1 << 14]).repeat(4)].concat()),
    ] {
        let mut session = start_client("GET");
        assert_eq!(events(&mut session, &frames).last().unwrap(), "Reset(1)", "{what}");
        let other =
            [frame(HEADERS, END_HEADERS, 3, b"\x08\x03103"), frame(HEADERS, WHOLE, 3, b"\x88")];
        assert!(events(&mut session, &other.concat())[0].contains("status: 200"), "{what}");
    }
    let found = events(&mut start_client("HEAD"), &frame(HEADERS, WHOLE, 1, two_bytes));
    assert!(found[0].starts_with("Response(1"));
    assert_eq!(events(&mut start_client("GET"), &frame(HEADERS, WHOLE, 5, GET)), ["Protocol"]);
}

#[test]
fn a_client_indexes_no_credentials() {
    let mut session = Session::for_client(LIMITS.headers);
    for name in ["cookie", "authorization", "x-key", ":path"].repeat(2) {
        session.output().clear();
        session.send_request(iter::once((name.as_bytes(), &b"secret"[..])), true);
        assert!(session.output().ends_with(b"secret"), "{name}");
    }
}

proptest! {
    #[test]
    fn no_frames_open_a_stream_at_a_client(frames in prop::collection::vec(any_frame(), 0..40)) {
        let mut session = start_client("GET");
        for (kind, flags, id, payload) in frames {
            let payload: &[u8] = if payload == GET { b"\x88" } else { &payload };
            events(&mut session, &frame(kind, flags, id % 6 + u32::from(kind == HEADERS), payload));
        }
        prop_assert!(session.streams.keys().all(|id| [1, 3].contains(id)));
    }
}
