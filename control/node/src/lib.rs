//! What every node needs, whatever its role. It knows nothing about edges, caching or storage.
//!
//! - [`sys`] clock, randomness and sockets, real or simulated; [`open_files`] the limit on open files
//! - [`memory`] the memory limit, and the memory in use
//! - [`stream`] a connection, in clear text or over TLS; [`server_tls`] a listener's TLS settings
//! - [`identity`] the mTLS certificate of this node; [`tokens`] bearer tokens
//! - [`generated_token`] the token that a node makes for its own account
//! - [`reload`] applies a changed configuration file; [`upgrade`] starts a new process
//! - [`query`], [`response`], [`problem`] parameters, responses and errors of APIs
//! - [`metrics`], [`metrics_format`] `/metrics`; [`trace_context`] the trace of a request
//! - [`tasks`] background tasks; [`boxed`] boxed futures; [`backoff`] delays between retries
//! - [`capacity`] what the memory has room for; [`reached_limits`] limits that refuse requests
//! - [`replica_names`] replicas by name in log lines
//! - [`error`] why a replica or front door cannot start

pub mod backoff;
pub mod boxed;
pub mod capacity;
pub mod error;
pub mod generated_token;
pub mod identity;
pub mod memory;
pub mod metrics;
pub mod metrics_format;
pub mod open_files;
pub mod problem;
pub mod query;
pub mod reached_limits;
pub mod reload;
pub mod replica_names;
pub mod response;
pub mod server_tls;
pub mod stream;
pub mod sys;
pub mod tasks;
pub mod tokens;
pub mod trace_context;
pub mod upgrade;
