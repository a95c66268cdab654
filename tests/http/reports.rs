//! What an edge reports about requests: the access log, `explain` and traffic reports.

pub(crate) mod access_log;
mod explain;
mod traffic;
