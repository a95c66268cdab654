//! What layers say, and what they know of a client.

use std::net::IpAddr;
use std::pin::Pin;

use http::{HeaderMap, HeaderName, HeaderValue, Response};
use meridian_control_node::forwarded::client_before;

use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::http::extra_fields::Extra;
use crate::site::visitor::Visitor;
use crate::state::Core;
use crate::upstream::peer_edges::VISITOR;

#[cfg(test)]
thread_local! {
    /// How often this thread has looked for layers: a test shows that sites without any do not pay for them.
    pub(crate) static LOOKS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// What a layer says of a request.
pub(crate) enum Passage {
    /// It goes on; its response gets these fields.
    Open(Extra),
    /// The same, from an auth service.
    Granted(Grant),
    /// This is the answer, which the layer has counted ([`Core::counted`]).
    Answer(Response<Body>),
    /// It needs time, or another thread.
    Later(Waiting),
}

/// What an auth service adds to a request that it lets pass.
#[derive(Default)]
pub(crate) struct Grant {
    /// Each of its identity headers, with the lines that it has sent.
    pub(super) identity: Vec<(HeaderName, Vec<HeaderValue>)>,
    pub(crate) extra: Extra,
}

impl Grant {
    /// Replaces the identity in the `headers` of the request, and returns the changes of the response.
    pub(crate) fn apply(self, headers: &mut HeaderMap) -> Extra {
        for (name, lines) in self.identity {
            headers.remove(&name);
            lines.into_iter().for_each(|line| drop(headers.try_append(&name, line)));
        }
        self.extra
    }
}

pub(crate) type Waiting = Pin<Box<dyn Future<Output = Passage> + Send>>;

/// The address of the client, as far as this edge knows.
pub(crate) fn client(core: &Core, fields: &HeaderMap, state: &RequestState<'_>) -> IpAddr {
    let is_proxy = |address| core.edge.trusts(address);
    let named = state.peer.trusted.then(|| client_before(fields, is_proxy)).flatten();
    named.unwrap_or(state.peer.address.ip()).to_canonical()
}

/// What rules know of the client of a request.
pub(crate) fn find_visitor(core: &Core, headers: &HeaderMap, state: &RequestState<'_>) -> Visitor {
    if state.child.is_some() {
        let text = headers.get(VISITOR).and_then(|value| value.to_str().ok());
        return text.and_then(Visitor::parse).unwrap_or(Visitor::UNKNOWN);
    }
    let address = client(core, headers, state);
    let country = core.edge.settings().countries.of(headers, state.peer.trusted, address);
    Visitor { address: Some(address), country, request_id: rand::random() }
}
