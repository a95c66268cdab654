//! HTTPS of a real edge process: to clients, and to scripted origins.
//!
//! - [`clients`] connections for one name or another
//! - [`handshakes`] protocols, certificates by name, renewed files, sessions that resume
//! - [`certificates`] several key types for one name, PEM files as people save them
//! - [`redirects_and_hsts`] what sites demand: redirects, `Strict-Transport-Security`, schemes in keys and purges
//! - [`client_certificates`] sites that require mTLS
//! - [`limits`] handshakes that are slow, many or none, and the limits of connections
//! - [`streams`] large bodies, tunnels and proxies over TLS
//! - [`origins`] which origins an edge trusts, and how their connections end · [`http2_origins`] those with HTTP/2
//! - [`node_mtls`] what passes between the nodes of a cluster, before and after they have certificates
//! - [`functions`] code of a site over each protocol
//! - [`http3`] the same site over QUIC · [`http3_limits`] its limits
//! - [`flow_control`] the windows of HTTP/2 and HTTP/3

mod certificates;
mod client_certificates;
mod clients;
mod flow_control;
mod functions;
mod handshakes;
mod http2_origins;
mod http3;
mod http3_limits;
mod limits;
mod node_mtls;
mod origins;
mod redirects_and_hsts;
mod streams;
