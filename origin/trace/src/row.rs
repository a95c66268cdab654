//! One request of a trace.

use std::borrow::Cow;

use http::uri::{Authority, PathAndQuery};

use crate::outcome::Outcome;
use crate::part::{ObjectSize, Part};

/// The reason in [`Row::time`] if no time is given, as opposed to an unreadable one.
pub const NO_TIME: &str = "there is no time (t)";

/// One request of a trace.
#[derive(Debug, Clone, PartialEq)]
pub struct Row {
    /// The requested host, in lower case and without a default port.
    pub host: Option<Authority>,
    /// The part of the body in a 206.
    pub part: Option<Part>,
    /// A successful POST, PUT, PATCH or DELETE, which invalidates its URL.
    pub is_write: bool,
    /// A logged request that has a host only if its target is a URL.
    pub(crate) lacks_host_column: bool,
    /// GET is only assumed.
    pub(crate) lacks_method: bool,
    /// 200 is only assumed.
    pub(crate) lacks_status: bool,
    /// The requested path.
    pub path: PathAndQuery,
    /// Length of the complete body, if the trace has it.
    pub size: Option<u64>,
    /// The bytes sent according to a log: the complete body or less. `None` for a part.
    pub sent: Option<u64>,
    /// How long the object stays fresh, in seconds, if the trace has it.
    pub ttl: Option<u64>,
    /// What the cache that wrote the log did.
    pub outcome: Option<Outcome>,
    /// The region of the client, if the trace has it: the code of a known place, else the name in
    /// lower case.
    pub region: Option<String>,
    /// The client, if the trace has it.
    pub client: Option<String>,
    /// Seconds since 1970 or, in a table, since an arbitrary start. `Err` has the reason why there
    /// is no time.
    pub time: Result<f64, Cow<'static, str>>,
}

impl Row {
    /// The URL, or only the path if the host is unknown.
    pub fn format_url(&self) -> Cow<'_, str> {
        match &self.host {
            Some(host) => format!("http://{host}{}", self.path).into(),
            None => self.path.as_str().into(),
        }
    }

    /// What this request shows of its object's size.
    pub fn measure_object(&self) -> ObjectSize {
        ObjectSize::new(self.size.or(self.sent), self.part)
    }
}
