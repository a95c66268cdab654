//! Functions in real processes.
//!
//! - [`world`] what they ask for, in place of an edge
//! - [`platform`] the web platform, by a script that checks it · [`published`] functions as people know them
//! - [`limits`] scripts that do too much · [`hostile`] processes that send what they like
//! - [`rights`] what a process cannot do any more · [`streaming`] bodies in chunks · [`turns`] batches and pauses

mod hostile;
mod limits;
mod platform;
mod published;
mod rights;
mod streaming;
mod turns;
mod world;

use std::process::ExitCode;

/// The argument of the process of a function, which is this program.
const WORKER: &str = "function-worker";

/// Does nothing unless another test runs it as the process of a function.
#[test]
fn function_worker() -> ExitCode {
    if std::env::args().any(|argument| argument == WORKER) {
        return crate::worker::run();
    }
    ExitCode::SUCCESS
}
