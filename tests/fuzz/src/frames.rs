//! HTTP/2 frames: a [`Session`], compared with h2's server and checked from the client's side.
//!
//! An input is one byte that selects the limits, and then records: type, flags, stream, payload.
//! Types from [`BULK_DATA`] on are not frames; see [`run_action`]. This is the only file that uses
//! the API of `meridian_edge_http2`.

mod client;
mod reference;
mod rules;

use std::iter;

use http::{StatusCode};
use meridian_edge_http2::{BodyInfo, Code, Event, HeaderLimits, Limits, Session};

use self::client::{Client};
use self::reference::{Reference};
use self::rules::{Part, Requests};
use crate::finding::{Checked, Finding, require};
use crate::http_message::{encode_frame, split_records};

pub(crate) const SEEDS: &[&[u8]] = &[
    b"\0|||\x01\x05\x01\x82\x86\x84\x41\x01a\x40\x01x\x011|||\x01\x05\x03\x82\x87\xbf\x04\x04/a?b\xbe",
    b"\0|||\x01\x04\x01\x83\x86\x84\x0f\x0d\x013|||\0\0\x01a|||\0\x08\x01\x01bc\0|||\x01\x05\x01\0\x01x\x01y",
    b"\0|||\x01\x29\x01\x01\0\0\0\0\x10\x82\x86\0|||\x09\0\x01\x84\0\x02te|||\x09\x04\x01\x08trailers",
    b"\0|||\x01\x04\x01\x02\x07CONNECT\x01\x03a:1|||\x02\0\x03\0\0\0\x01\x10|||\x03\0\x01\0\0\0\x08",
    b"\0|||\x06\0\x0012345678|||\x10\0\0\0\0\0\x01u=1|||\x07\0\0\0\0\0\0\0\0\0\0",
    b"\0|||\x04\0\0\0\x04\0\0\0\x09\0\x01\0\0\0\0|||\x01\x05\x01\x82\x86\x84|||\xf1\0\x01abc|||\xf2\0\x01\x01\
      |||\x08\0\x01\0\x01\0\0|||\x08\0\0\0\0\x01\0|||\xf2\x01\x01\x01",
    b"\0|||\x01\x04\x01\x83\x86\x84|||\xf0\0\x01\xff|||\xf3\0\x01\x80|||\xf5\0\0|||\x06\x01\0goodbye!|||\xf4\0\x01",
    b"\0|||\x01\x05\x01\x02\x07OPTIONS\x06\x03ftp\x04\x01*\x0f\x11\x03a=b\x0f\x11\x03c=d\0\x03x-y\x03a b",
    b"\x01|||\x01\x04\x01\x83\x86\x84|||\x01\x05\x03\x82\x86\x84\x90\x90|||\x01\x04\x05\x83\x86\x84|||\x01\x05\x07\x82\x86\x84",
];

/// The preface, empty settings, and the acknowledgement of the server's settings.
const OPENING: &[u8] =
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\0\x04\x01\0\0\0\0";
/// More streams than one byte can number.
const WIDE: Limits = Limits { streams: 200, headers: HeaderLimits { size: 16 << 10, count: 9_999 } };
const NARROW: Limits = Limits { streams: 2, headers: HeaderLimits { size: 200, count: 9_999 } };
/// A `DATA` frame with 256 bytes for each unit of its first byte, up to 16 KiB: inputs are too short to fill a window.
const BULK_DATA: u8 = 0xf0;
static ZEROS: [u8; 1 << 16] = [0; 1 << 16];

pub(crate) fn check_input(input: &[u8]) -> Checked {
    let Some((&mode, input)) = input.split_first() else { return Ok(()) };
    let limits = if mode % 2 == 0 { WIDE } else { NARROW };
    // Without the records, for frame headers and prefaces that are invalid themselves.
    for opening in [&OPENING[..usize::from(mode).min(OPENING.len())], OPENING] {
        read_parts(&mut Session::new(limits), &[opening, input].concat())?;
    }

    let mut session = Session::new(limits);
    read_parts(&mut session, OPENING)?;
    let (mut client, mut requests) = (Client::new(), Requests::default());
    let mut reference = (mode % 2 == 0).then(|| Reference::new(OPENING, 16 << 10));
    for record in split_records(input) {
        let &[kind, flags, id, ref payload @ ..] = record else { continue };
        let id = u32::from(id);
        let bulk = &ZEROS[..payload.first().map_or(0, |units| usize::from(*units) << 8)];
        if kind > BULK_DATA {
            reference = None; // h2 would have to do the same
            run_action(&mut session, record, bulk);
            client.receive_output(&std::mem::take(session.output()))?;
            continue;
        }
        let (kind, payload) = if kind == BULK_DATA { (0, &bulk[..bulk.len().min(16 << 10)]) } else { (kind, payload) };
        let frame = encode_frame(kind, flags, id, payload);
        let mut incomplete = &frame[..usize::from(mode) % frame.len()];
        let length = incomplete.len();
        let waits = matches!(session.read_event(&mut incomplete), Ok(None)) && incomplete.len() == length;
        require(waits, "incomplete frame is consumed", length)?;

        let parts = read_parts(&mut session, &frame)?;
        client.note_sent(kind, id, payload);
        let has_refused = client.receive_output(&std::mem::take(session.output()))?;
        let is_fatal = parts.is_none();
        require(has_refused || !is_fatal, "connection error without GOAWAY", kind)?;
        let parts = parts.unwrap_or_default();
        reference.take_if(|_| client.has_exceeded_window); // h2's windows are larger
        if let Some(current) = &mut reference
            && !current.compare_frame(frame, &parts, has_refused)?
        {
            reference = None;
        }
        parts.iter().try_for_each(|part| requests.check_part(part))?;
        if is_fatal {
            return Ok(());
        }
    }
    (1..256).for_each(|id| session.reset(id, Code::Internal));
    client.receive_output(session.output())?;
    client.check_window_returned()
}

/// Does what the edge may do at any time, also with a stream that is gone.
fn run_action(session: &mut Session, record: &[u8], bulk: &[u8]) {
    let (is_last, id) = (record[1] % 2 == 1, u32::from(record[2]));
    match record[0] {
        0xf1 => {
            let status = StatusCode::from_u16(200 + u16::from(record[1] / 2)).unwrap();
            // Long enough for `CONTINUATION` frames, if the record asks for it.
            let value = vec![b'a'; bulk.len()];
            session.send_head(id, status, iter::once((&b"x"[..], &value[..])), is_last);
        }
        0xf2 => drop(session.send_data(id, bulk, is_last)),
        0xf3 => session.release_capacity(id, bulk.len()),
        0xf4 => session.reset(id, Code::Internal),
        0xf5 => session.graceful_shutdown(),
        _ => session.send_trailers(id, iter::once((&b"x"[..], &b"y"[..]))),
    }
}

/// What the session delivers for `bytes`. `None`: a connection error.
fn read_parts(session: &mut Session, mut bytes: &[u8]) -> Result<Option<Vec<Part>>, Finding> {
    let mut parts = Vec::new();
    loop {
        let before = bytes.len();
        let Ok(event) = session.read_event(&mut bytes) else { return Ok(None) };
        let Some(event) = event else { return Ok(Some(parts)) };
        require(bytes.len() < before, "event without input", &event)?;
        match event {
            Event::Request(id, request, info) => {
                parts.push(Part::from_request(id, &request));
                parts.extend(matches!(info.body, BodyInfo::None).then_some(Part::End(id)));
            }
            Event::Data(id, data, is_last) => {
                parts.extend(Part::from_data(id, data));
                parts.extend(is_last.then_some(Part::End(id)));
            }
            Event::Trailers(id, trailers) => {
                parts.extend([Part::Trailers(id, trailers), Part::End(id)])
            }
            _ => {}
        }
    }
}
