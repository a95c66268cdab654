//! Sites.

pub mod secrets;
