//! JavaScript functions of sites: `export default { async fetch(request, env, ctx) { ... } }`.
//!
//! An edge calls a function through [`pool`]. The code runs in QuickJS, in one sandboxed process
//! per function that can only communicate with the edge. So neither a script nor a memory error
//! that it provokes can harm the edge or another site.
//!
//! - [`call`] inputs, outputs and the host interface
//! - [`limits`] resource limits
//! - [`stream`] bodies in chunks
//! - [`pool`] the edge's side: processes, scheduling, timeouts
//! - [`worker`] the process's side: the engine and the web platform APIs
//! - `wire` the messages between both
//! - [`sys`] OS-specific code
//!
//! # Invariants
//! - A process serves one function of one site, so killing it affects no other site.
//! - Work is done in time slices, called turns: the edge sends a batch of tasks, and the process
//!   replies. A long task is paused after each turn. A process that does not reply within a
//!   request's CPU limit is killed.
//! - Messages from a process are untrusted.
//!
//! This crate does not handle HTTP, caching or the distribution of code.

pub mod call;
pub mod limits;
pub mod pool;
pub mod stream;
pub mod sys;
mod wire;
pub mod worker;

#[cfg(test)]
mod tests;
