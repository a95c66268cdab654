//! Bodies that a function passes on: they stay at the edge, and stream as if there were no function.
//!
//! # Invariants
//! - A body that the function reads is read once, and kept as it came: it may still be passed on.
//! - A worker counts as hostile: it gets no body but those of its own request.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http::header::CONTENT_ENCODING;
use http_body::Body as _;
use http_body_util::{BodyExt, Full};
use meridian_control_node::client_body::ClientBody;
use meridian_edge_function::call::CallBody;
use parking_lot::{Mutex, MutexGuard};

use crate::access_rules::function::decoded::decoded;
use crate::downstream::body::Body;

/// The number of a body.
type Number = u32;

/// The client's.
const OF_CLIENT: Number = 0;

/// See the module.
pub(super) struct Bodies(Mutex<State>);

struct State {
    next: Number,
    kept: BTreeMap<Number, Kept>,
}

/// A body, and the fields that say how it is encoded.
enum Kept {
    OfClient(ClientBody, HeaderMap),
    OfResponse(Body, HeaderMap),
    /// The function has read it.
    Read(Bytes, HeaderMap),
}

/// A body for another request, or for the client.
pub(super) enum Taken {
    OfClient(ClientBody),
    OfResponse(Body),
    Read(Bytes),
}

fn codings(fields: &HeaderMap) -> HeaderMap {
    let lines = fields.get_all(CONTENT_ENCODING).iter();
    lines.map(|value| (CONTENT_ENCODING, value.clone())).collect()
}

/// A request body in memory.
pub(super) fn in_memory(bytes: Bytes) -> ClientBody {
    if bytes.is_empty() {
        return ClientBody::None;
    }
    ClientBody::Streamed(Full::new(bytes).map_err(|never| match never {}).boxed())
}

impl Bodies {
    /// With the body of the client's request, which has these fields.
    pub(super) fn of_client(body: ClientBody, fields: &HeaderMap) -> (Self, CallBody) {
        let mut kept = BTreeMap::new();
        let said = if body.is_end_stream() {
            CallBody::Empty
        } else {
            kept.insert(OF_CLIENT, Kept::OfClient(body, codings(fields)));
            CallBody::Passed(OF_CLIENT)
        };
        (Self(Mutex::new(State { next: OF_CLIENT + 1, kept })), said)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Keeps the body of a response with these fields.
    pub(super) fn keep(&self, body: Body, fields: &HeaderMap) -> CallBody {
        if body.is_end_stream() {
            return CallBody::Empty;
        }
        let mut state = self.lock();
        let number = state.next;
        state.next += 1; // there are few fetches
        state.kept.insert(number, Kept::OfResponse(body, codings(fields)));
        CallBody::Passed(number)
    }

    /// Takes a body to pass it on. One that was read can be taken again.
    pub(super) fn take(&self, number: Number) -> Option<Taken> {
        let mut state = self.lock();
        match state.kept.remove(&number)? {
            Kept::OfClient(body, _) => Some(Taken::OfClient(body)),
            Kept::OfResponse(body, _) => Some(Taken::OfResponse(body)),
            Kept::Read(bytes, fields) => {
                state.kept.insert(number, Kept::Read(bytes.clone(), fields));
                Some(Taken::Read(bytes))
            }
        }
    }

    /// The content of a body, decoded, of at most `most` bytes.
    pub(super) async fn read(&self, number: Number, most: usize) -> Result<Bytes, String> {
        let kept = self.lock().kept.remove(&number);
        let (bytes, fields) = match kept {
            None => return Err("this body was already used, or is being read".to_owned()),
            Some(Kept::OfClient(body, fields)) => (collected(body, most).await?, fields),
            Some(Kept::OfResponse(body, fields)) => (collected(body, most).await?, fields),
            Some(Kept::Read(bytes, fields)) => (bytes, fields),
        };
        let plain = decoded(&bytes, &fields, most);
        self.lock().kept.insert(number, Kept::Read(bytes, fields));
        plain
    }
}

/// All of a body in memory, if it has at most `most` bytes.
pub(super) async fn collected<B>(mut body: B, most: usize) -> Result<Bytes, String>
where
    B: http_body::Body<Data = Bytes, Error: std::fmt::Display> + Unpin,
{
    let too_long = || format!("the body has more than {most} bytes");
    let least = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    if least > most {
        return Err(too_long());
    }
    let mut all = BytesMut::with_capacity(least);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| format!("the body is incomplete: {error}"))?;
        let Ok(data) = frame.into_data() else { continue };
        if all.len() + data.len() > most {
            return Err(too_long());
        }
        all.extend_from_slice(&data);
    }
    Ok(all.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(body: &CallBody) -> Number {
        let CallBody::Passed(number) = body else { panic!("{body:?}") };
        *number
    }

    #[tokio::test]
    async fn what_was_read_can_be_passed_on() {
        let (bodies, said) = Bodies::of_client(ClientBody::None, &HeaderMap::new());
        assert_eq!(said, CallBody::Empty);
        let kept = bodies.keep(Body::whole("hello".into()), &HeaderMap::new());
        for _ in 0..2 {
            assert_eq!(bodies.read(number(&kept), 5).await.unwrap(), "hello");
        }
        assert!(matches!(bodies.take(number(&kept)), Some(Taken::Read(bytes)) if bytes == "hello"));
        assert!(matches!(bodies.take(number(&kept)), Some(Taken::Read(_))));
    }

    #[tokio::test]
    async fn only_own_bodies_within_the_limit_are_there() {
        let (bodies, said) = Bodies::of_client(in_memory("abc".into()), &HeaderMap::new());
        let other = bodies.keep(Body::whole("hello".into()), &HeaderMap::new());
        assert!(bodies.read(7, 100).await.is_err() && bodies.take(7).is_none());
        assert!(bodies.read(number(&other), 4).await.unwrap_err().contains("more than 4 bytes"));
        assert!(matches!(bodies.take(number(&said)), Some(Taken::OfClient(_))));
        assert!(bodies.take(number(&said)).is_none(), "it streams, and comes once");
    }
}
