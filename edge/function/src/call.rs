//! The inputs and outputs of a function, and the host interface that it calls.

use std::fmt;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use serde::{Deserialize, Serialize};

use crate::stream::BodyStream;

/// A boxed future.
pub type HostFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The code of a function.
#[derive(Clone, PartialEq, Eq)]
pub struct FunctionCode {
    /// The site that the function belongs to. No process serves two sites.
    pub site: String,
    /// The file name to show in error messages.
    pub file: String,
    /// The SHA-256 of `source`.
    pub hash: [u8; 32],
    /// The variables that the function receives as `env`.
    pub env: Vec<(String, String)>,
    /// A JavaScript module.
    pub source: Arc<str>,
}

impl fmt::Debug for FunctionCode {
    /// Omits `env`, which contains secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { site, file, .. } = self;
        f.debug_struct("FunctionCode")
            .field("site", site)
            .field("file", file)
            .finish_non_exhaustive()
    }
}

/// A client's request, or a subrequest that a function makes.
#[derive(Debug)]
pub struct FunctionRequest {
    pub method: Method,
    /// The absolute URL. From `env.ASSETS`, it is a path at the scheme and host of the client's request.
    pub url: String,
    pub headers: HeaderMap,
    pub body: FunctionBody,
    /// The address of the client.
    pub client: Option<IpAddr>,
    /// JSON text: `request.cf` of a client's request, or the `cf` option of a fetch.
    pub cf: Option<String>,
    /// The options of a subrequest.
    pub options: FetchOptions,
}

/// Options of a `fetch()` call that the host needs in addition to the request.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FetchOptions {
    /// Lowercase names of the headers that the function has set or deleted, as opposed to those
    /// carried over from the client's request.
    pub assigned_headers: Vec<String>,
    /// The option `skipAccessRules`.
    pub skips_access_rules: bool,
    /// The option `cache`.
    pub cache: Option<String>,
}

/// The body of a request or response.
#[derive(Debug)]
pub enum FunctionBody {
    /// No body.
    Empty,
    /// A complete body in memory.
    Bytes(Bytes),
    /// The handle of a body that the host holds. The function passes it on without reading it.
    Handle(u32),
    /// A body that the function is still writing. A host passes its own bodies by handle.
    Stream(BodyStream),
}

/// A function's response, or the response to its subrequest.
#[derive(Debug)]
pub struct FunctionResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: FunctionBody,
}

/// A call of the Cache API.
#[derive(Debug)]
pub struct CacheCall {
    /// The argument of `caches.open`; `None`: `caches.default`.
    pub name: Option<String>,
    /// The URL of the request that serves as the cache key.
    pub url: String,
    /// The headers of that request.
    pub headers: HeaderMap,
    /// The method that was called.
    pub action: CacheAction,
}

/// The methods of the Cache API.
#[derive(Debug)]
pub enum CacheAction {
    /// Returns the cached response, if any.
    Match,
    /// Caches a response, whose body is empty or in memory.
    Put(FunctionResponse),
    /// Deletes a cached response. The host returns `Some` if there was one; its content is ignored.
    Delete,
}

/// The result of calling a function.
#[derive(Debug)]
pub struct CallOutcome {
    /// The response of the function.
    pub result: Result<FunctionResponse, FunctionError>,
    /// The resources that the call used.
    pub cost: CallCost,
}

/// The resources that a call used until its response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CallCost {
    /// CPU time.
    pub cpu: Duration,
}

/// Why a function gave no response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FunctionError {
    /// The function threw this error, or returned no response.
    Threw(String),
    /// The function exceeded a time limit.
    TimedOut(&'static str),
    /// The function exceeded the memory limit.
    OutOfMemory(&'static str),
    /// The request was shed because of overload; the function was not called.
    Shed(&'static str),
    /// The function's process exited, or could not start.
    ProcessLost(&'static str),
}

impl FunctionError {
    /// The configuration key that has shed the call. Each such message ends with it, in parentheses.
    pub fn find_reached_limit(&self) -> Option<&'static str> {
        let Self::Shed(why) = self else { return None };
        why.rsplit_once('(')?.1.strip_suffix(')')
    }

    /// The kind of failure, in one word.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::Threw(_) => "threw",
            Self::TimedOut(_) => "stopped",
            Self::OutOfMemory(_) => "memory",
            Self::Shed(_) => "shed",
            Self::ProcessLost(_) => "lost",
        }
    }
}

impl fmt::Display for FunctionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Threw(why) => f.write_str(why),
            Self::TimedOut(why)
            | Self::OutOfMemory(why)
            | Self::Shed(why)
            | Self::ProcessLost(why) => f.write_str(why),
        }
    }
}

/// Why code cannot be loaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptError {
    /// The error message.
    pub message: String,
    /// The position in the code, if known.
    pub position: Option<SourcePosition>,
}

impl fmt::Display for ScriptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(SourcePosition { line, column }) = self.position {
            write!(f, "{line}:{column}: ")?;
        }
        f.write_str(&self.message)
    }
}

/// A 1-based position in the code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourcePosition {
    /// The line.
    pub line: u32,
    /// The column.
    pub column: u32,
}

/// The severity of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogLevel {
    /// `console.debug`
    Debug,
    /// `console.log` and `console.info`
    Info,
    /// `console.warn`
    Warn,
    /// `console.error`
    Error,
}

impl LogLevel {
    /// Decodes the level from the number that a worker process sends.
    pub(crate) const fn from_number(number: u8) -> Self {
        match number {
            0 => Self::Debug,
            1 => Self::Info,
            2 => Self::Warn,
            _ => Self::Error,
        }
    }

    /// The lowercase name of the level.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }
}

/// The services that a function can use during and after a request. The function runs to completion
/// even if its response is no longer wanted.
pub trait Host: Send + Sync {
    /// Performs a subrequest. An error is thrown in the function.
    fn fetch(&self, request: FunctionRequest) -> HostFuture<'_, Result<FunctionResponse, String>>;

    /// Carries out a call of the Cache API. An error is thrown in the function.
    fn use_cache(
        &self,
        call: CacheCall,
    ) -> HostFuture<'_, Result<Option<FunctionResponse>, String>>;

    /// Opens a body that the host holds, with its content codings decoded.
    ///
    /// # Errors
    /// If it was already used.
    fn open_body(&self, handle: u32) -> Result<BodyStream, String>;

    /// The function has cloned this body, and may open it or pass it on several times.
    fn share_body(&self, _handle: u32) {}

    /// Writes a line to the function's log.
    fn log(&self, level: LogLevel, line: String);
}
