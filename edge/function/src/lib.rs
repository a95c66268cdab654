//! JavaScript functions of sites: `export default { async fetch(request, env, ctx) { ... } }`.
//!
//! An edge calls a function through [`pool`]. The code runs in QuickJS, in a process of its own for each function,
//! without any rights but to talk to the edge: so neither a script nor a memory error that it provokes harms the edge
//! or another site.
//!
//! - [`call`] what goes in and comes out, and what a function may ask its host for
//! - [`limits`] how much it may use
//! - [`stream`] bodies in chunks
//! - [`pool`] the side of the edge: processes, turns, time
//! - [`worker`] the side of the process: the engine, and the web platform as scripts see it
//! - `wire` the messages between both
//! - [`sys`] what differs between operating systems
//!
//! # Invariants
//! - A process serves one function of one site: to end it costs no other site a request.
//! - Work is done in turns: a batch of tasks to the process, then its answer. A long task is paused after each turn. A
//!   process that does not answer within a request's CPU limit is killed.
//! - What a process sends is not trusted.
//!
//! Absent on purpose: HTTP, caching, where code comes from.

pub mod call;
pub mod limits;
pub mod pool;
pub mod stream;
pub mod sys;
mod wire;
pub mod worker;

#[cfg(test)]
mod tests;
