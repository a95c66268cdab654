//! All behaviours of a link, over real sockets.

#![expect(clippy::unwrap_used, reason = "a failing helper fails its test")]

mod api;
mod cuts;
mod delay_and_rate;
mod passthrough;
mod rig;
