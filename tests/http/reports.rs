//! What an edge reports about requests: the access log, `explain`, traffic reports and recorded visits.

pub(crate) mod access_log;
mod causes;
mod explain;
mod traffic;
mod visits;
