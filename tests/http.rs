//! Real edge processes over the wire. One test binary, because each binary is linked separately.

mod access;
mod buckets;
mod conformance;
mod differential;
mod hostile;
mod https;
mod matrix;
mod privacy;
