//! One request of a trace.

use std::borrow::Cow;

use http::uri::PathAndQuery;

/// The reason in [`Row::time`] if no time is given, as opposed to an unreadable one.
pub const NO_TIME: &str = "there is no time (t)";

/// One request of a trace.
#[derive(Debug, Clone, PartialEq)]
pub struct Row {
    /// The requested path.
    pub path: PathAndQuery,
    /// Length of the complete body, if the trace has it.
    pub size: Option<u64>,
    /// The bytes sent according to a log: the complete body or less.
    pub sent: Option<u64>,
    /// How long the object stays fresh, in seconds, if the trace has it.
    pub ttl: Option<u64>,
    /// The region of the client, if the trace has it: the code of a known place, else the name in
    /// lower case.
    pub region: Option<String>,
    /// The client, if the trace has it.
    pub client: Option<String>,
    /// Seconds since 1970 or, in a table, since an arbitrary start. `Err` has the reason why there
    /// is no time.
    pub time: Result<f64, Cow<'static, str>>,
}
