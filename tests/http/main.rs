//! Real edge processes over the wire. One test binary, because each binary is linked separately.

mod access;
mod buckets;
mod caching;
mod differential;
mod hostile;
mod https;
mod matrix;
mod privacy;
