//! The worker process of a function: it reads a message, runs the script until it waits, and
//! replies.
//!
//! - [`sandbox`] drops all privileges
//! - [`isolate`] the engine with one function
//! - [`bridge`] the native functions that the web platform in `src/web` calls
//! - [`connection`] the connection to the edge
//!
//! A worker has no timers, network sockets or threads. The edge performs every operation that a
//! script waits for.

mod bridge;
mod connection;
mod crypto;
mod html;
mod isolate;
mod platform;
pub(crate) mod sandbox;
mod text;
mod urls;

use std::io::{self, Write};
use std::mem::ManuallyDrop;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::rc::Rc;

use crate::wire::{Event, ToWorker};
use crate::worker::connection::EdgeConnection;
use crate::worker::isolate::Isolate;

/// Runs a function for the edge that has started this process, with a socket as its standard input.
pub fn run() -> ExitCode {
    let socket = io::stdin().as_fd().try_clone_to_owned().map(UnixStream::from);
    let Some(socket) = socket.ok().filter(|socket| socket.peer_addr().is_ok()) else {
        let written = writeln!(
            io::stderr(),
            "meridian function-worker: internal command that edges start to run site functions"
        );
        return ExitCode::from(if written.is_ok() { 2 } else { 1 });
    };
    match serve(socket) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_gone) => ExitCode::FAILURE, // the edge has ended, and needs no message
    }
}

fn serve(socket: UnixStream) -> io::Result<()> {
    let link = Rc::new(EdgeConnection::new(socket)?);
    let Some(ToWorker::Load(load)) = link.receive_message()? else { return Ok(()) };
    sandbox::drop_privileges(&link.socket(), load.limits.memory)?;
    link.turn_len.set(load.limits.turn);
    // Never dropped: the process exits when it is no longer needed.
    let isolate = Isolate::load(*load, &link).map(ManuallyDrop::new);
    link.push_event(Event::Loaded(isolate.as_ref().map(|_| ()).map_err(Clone::clone)));
    link.send_turn(false, false)?;
    let Ok(mut isolate) = isolate else { return Ok(()) };
    while let Some(ToWorker::Run(tasks)) = link.receive_message()? {
        isolate.run_batch(tasks);
        link.send_turn(false, link.is_stopped.get() || isolate.has_grown())?;
    }
    Ok(())
}
