//! Variants of a run, in which single edges use TLS to their clients or origins.
//!
//! `tests/run --release` runs the `conformance` tests in each variant. A test that is about the connection itself calls
//! a `keep_` function before it starts an edge.

use std::cell::Cell;
use std::env::var_os;

use crate::origin::ScriptedOrigin;

/// If set, clients of tests that name no [`crate::edge::ClientProtocol`] use HTTPS.
const CLIENTS: &str = "MERIDIAN_TEST_HTTPS";

/// If set, edges reach their origins through a TLS relay; if it is `h2`, over HTTP/2.
const ORIGINS: &str = "MERIDIAN_TEST_TLS";

// Each test has a thread of its own.
thread_local! {
    static HAS_HTTPS_CLIENTS: Cell<bool> = Cell::new(var_os(CLIENTS).is_some());
    static HAS_TLS_ORIGINS: Cell<bool> = Cell::new(var_os(ORIGINS).is_some());
    static HAS_HTTP2_ORIGINS: Cell<bool> = Cell::new(var_os(ORIGINS).is_some_and(|value| value == "h2"));
}

/// Whether clients use HTTPS.
pub fn has_https_clients() -> bool {
    HAS_HTTPS_CLIENTS.get()
}

/// Whether edges reach their origins over TLS.
pub fn has_tls_origins() -> bool {
    HAS_TLS_ORIGINS.get()
}

/// Whether edges reach their origins over HTTP/2. The relay then opens a connection to the origin for each request.
pub fn has_http2_origins() -> bool {
    has_tls_origins() && HAS_HTTP2_ORIGINS.get()
}

/// For a test that depends on the scheme `http`, which is part of the cache key.
pub fn keep_clients_on_http() {
    HAS_HTTPS_CLIENTS.set(false);
}

/// For a test of refused or slow connections: the relay accepts and buffers them.
pub fn keep_origins_direct() {
    HAS_TLS_ORIGINS.set(false);
}

/// For a test of what only HTTP/1 origins do.
pub fn keep_origins_on_http1() {
    HAS_HTTP2_ORIGINS.set(false);
}

/// The origin's URL as the edge reaches it.
pub fn origin_url(origin: &ScriptedOrigin) -> String {
    format!("{}://{}", if has_tls_origins() { "https" } else { "http" }, origin.address())
}
