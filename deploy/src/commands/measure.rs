//! The group "Test and measure": `traffic` with `outage`, `load`, `net` and `demo`.

pub(crate) mod demo;
pub(crate) mod load;
pub(crate) mod net;
pub(crate) mod traffic;
