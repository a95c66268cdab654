//! The edge as a proxy, apart from its cache: messages, connections and their limits.

mod downloads;
mod early_hints;
mod exact_bytes;
mod fast_path;
mod forwarding;
mod idle_connections;
pub(crate) mod limit_messages;
mod limits;
mod message_syntax;
mod min_rate;
mod origin_keepalive;
#[cfg(target_os = "linux")]
mod paused_uploads;
mod private_requests;
mod uploads;
mod websockets;
