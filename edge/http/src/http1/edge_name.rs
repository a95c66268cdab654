//! Checks which edge a new connection leads to. Certificates show only a node's role, and a resolver
//! may still give an edge's name the address that another one has taken over.

use std::io;
use std::net::SocketAddr;

use http::header::{HOST, USER_AGENT};
use http::{HeaderName, HeaderValue, Method};
use meridian_control_node::stream::Stream;
use meridian_control_node::sys;

use crate::http1::client::ClientConnection;
use crate::http1::limits::HeadLimits;

/// The name of an edge, in its response to `OPTIONS *`.
pub const EDGE_NAME: HeaderName = HeaderName::from_static("meridian-edge-name");

const LIMITS: HeadLimits = HeadLimits { headers: 64, bytes: 16 << 10 };

/// Returns `stream`, a new connection to `address`, unless an edge with another `name` answers
/// there. An IP address is the edge's own statement, and needs no check. The caller enforces the
/// timeout.
///
/// # Errors
/// If it is another edge, or the connection closes.
pub async fn check_edge_name(stream: Stream, address: &str, name: &str) -> io::Result<Stream> {
    if address.parse::<SocketAddr>().is_ok() {
        return Ok(stream);
    }
    let closed = || io::Error::from(io::ErrorKind::ConnectionReset);
    let host = HeaderValue::from_str(address).map_err(io::Error::other)?;
    let agent = HeaderValue::from_static("Meridian-probe");
    let mut conn = ClientConnection::new(stream, LIMITS, sys::now());
    let headers = [(HOST, host), (USER_AGENT, agent)];
    let headers = headers.iter().map(|(name, value)| (name, value));
    conn.start_request(&Method::OPTIONS, "*", headers, String::new());
    let response = conn.read_head(&|_, _| {}).await.map_err(|_no_response| closed())?;
    // A proxy in between may answer itself, without a name.
    if let Some(other) = response.headers().get(EDGE_NAME).filter(|other| *other != name) {
        return Err(io::Error::other(format!("the edge there is {other:?}, not {name}")));
    }
    conn.take_complete_body();
    conn.into_idle().and_then(|conn| conn.into_stream()).ok_or_else(closed)
}
