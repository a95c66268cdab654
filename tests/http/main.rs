//! Real edge processes over the wire. One test binary, because each binary is linked separately.
//!
//! `tests/run --release` repeats [`caching`], [`control_plane`], [`functions`], [`origin_failures`],
//! [`proxy`], [`reports`] and [`rules`] over TLS.

mod access;
mod buckets;
mod caching;
mod control_plane;
mod differential;
mod functions;
mod hostile;
mod https;
mod last_word;
mod matrix;
mod origin_failures;
mod privacy;
mod proxy;
mod reports;
mod rules;
mod seeds;
