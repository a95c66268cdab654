//! What goes into a function and comes out of it, and what it may ask its host for.

use std::fmt;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use serde::{Deserialize, Serialize};

use crate::stream::BodyStream;

/// A result that needs time.
pub type Later<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The code of a function.
#[derive(Clone, PartialEq, Eq)]
pub struct Code {
    /// The site that it belongs to. No process serves two sites.
    pub site: String,
    /// Its file name in messages.
    pub file: String,
    /// The SHA-256 of `source`.
    pub hash: [u8; 32],
    /// The values that it gets as `env`.
    pub env: Vec<(String, String)>,
    /// A JavaScript module.
    pub source: Arc<str>,
}

impl fmt::Debug for Code {
    /// Without `env`, which has secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { site, file, .. } = self;
        f.debug_struct("Code").field("site", site).field("file", file).finish_non_exhaustive()
    }
}

/// A request: that of a client, or one that a function makes.
#[derive(Debug)]
pub struct Call {
    /// Its method.
    pub method: Method,
    /// Its whole URL.
    pub url: String,
    /// Its fields.
    pub headers: HeaderMap,
    /// Its body.
    pub body: CallBody,
    /// The address of the client.
    pub client: Option<IpAddr>,
    /// JSON text: `request.cf` of a client's request, or the `cf` option of a fetch.
    pub cf: Option<String>,
    /// What a function says of a request that it makes.
    pub options: FetchOptions,
}

/// What the host needs to know of a `fetch()` besides the request.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FetchOptions {
    /// The names of the headers that the function has set or deleted, as opposed to those that it carries over from the client's
    /// request. In lower case.
    pub assigned_headers: Vec<String>,
    /// The option `skipAccessRules`.
    pub skips_access_rules: bool,
    /// The option `cache`.
    pub cache: Option<String>,
}

/// The body of a request or response.
#[derive(Debug)]
pub enum CallBody {
    /// None.
    Empty,
    /// All of it.
    Bytes(Bytes),
    /// One that the host has under this number: the function passes it on without having seen it.
    Passed(u32),
    /// One that the function is still writing. A host passes its own by number.
    Stream(BodyStream),
}

/// A response: that of a function, or one that it has fetched.
#[derive(Debug)]
pub struct Reply {
    /// Its status.
    pub status: StatusCode,
    /// Its fields.
    pub headers: HeaderMap,
    /// Its body.
    pub body: CallBody,
}

/// A call of the Cache API.
#[derive(Debug)]
pub struct CacheCall {
    /// The argument of `caches.open`; `None`: `caches.default`.
    pub name: Option<String>,
    /// The URL of the request that is the key.
    pub url: String,
    /// Its headers.
    pub headers: HeaderMap,
    /// The method that was called.
    pub action: CacheAction,
}

/// The methods of a cache.
#[derive(Debug)]
pub enum CacheAction {
    /// Returns the cached response, if any.
    Match,
    /// Caches a response, whose body is empty or in memory.
    Put(Reply),
    /// Returns any response if there was one to delete.
    Delete,
}

/// What became of a call.
#[derive(Debug)]
pub struct Outcome {
    /// The response of the function.
    pub result: Result<Reply, Failure>,
    /// What that took.
    pub cost: Cost,
}

/// What a call took, until it was answered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cost {
    /// Processor time.
    pub cpu: Duration,
}

/// Why a function gave no response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// It threw this, or returned no response.
    Threw(String),
    /// It needed too much time.
    Stopped(&'static str),
    /// It needed too much memory.
    Memory(&'static str),
    /// It had too much to do, and was not called.
    Shed(&'static str),
    /// Its process ended, or could not start.
    Lost(&'static str),
}

impl Failure {
    /// The kind of failure, in one word.
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Threw(_) => "threw",
            Self::Stopped(_) => "stopped",
            Self::Memory(_) => "memory",
            Self::Shed(_) => "shed",
            Self::Lost(_) => "lost",
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Threw(why) => f.write_str(why),
            Self::Stopped(why) | Self::Memory(why) | Self::Shed(why) | Self::Lost(why) => {
                f.write_str(why)
            }
        }
    }
}

/// Why code cannot be loaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptError {
    /// What is wrong with it.
    pub message: String,
    /// Where, if that is known.
    pub place: Option<Place>,
}

impl fmt::Display for ScriptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Place { line, column }) = self.place {
            write!(f, "{line}:{column}: ")?;
        }
        f.write_str(&self.message)
    }
}

/// A place in the code, from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// The line.
    pub line: u32,
    /// The column.
    pub column: u32,
}

/// How important a line of the log is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// `console.debug`
    Debug,
    /// `console.log` and `console.info`
    Info,
    /// `console.warn`
    Warn,
    /// `console.error`
    Error,
}

impl Level {
    /// The level that a process sends as this number.
    pub(crate) const fn from_number(number: u8) -> Self {
        match number {
            0 => Self::Debug,
            1 => Self::Info,
            2 => Self::Warn,
            _ => Self::Error,
        }
    }

    /// Its name.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }
}

/// What a function may ask for while it handles a request, and after that: it runs to its end, whether or not its
/// response is still wanted.
pub trait Host: Send + Sync {
    /// Answers a request that the function makes. An error is thrown in the function.
    fn fetch(&self, call: Call) -> Later<'_, Result<Reply, String>>;

    /// Carries out a call of the Cache API. An error is thrown in the function.
    fn use_cache(&self, call: CacheCall) -> Later<'_, Result<Option<Reply>, String>>;

    /// Opens a body that the host has, without its content codings.
    ///
    /// # Errors
    /// If it was already used.
    fn open_body(&self, number: u32) -> Result<BodyStream, String>;

    /// The function has cloned this body, and may open it or pass it on several times.
    fn share_body(&self, _number: u32) {}

    /// A line of the function's log.
    fn log(&self, level: Level, line: String);
}
