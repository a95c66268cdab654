//! The process of a function: it reads a message, lets the script work until that waits, and answers.
//!
//! - [`confine`] gives up all rights · [`isolate`] the engine with one function · [`bridge`] what the web platform in
//!   `src/web` needs of this process
//!
//! Absent on purpose: clocks that wait, sockets, threads. Whatever a script waits for is the business of the edge.

mod bridge;
pub(crate) mod confine;
mod crypto;
mod html;
mod isolate;
mod platform;
mod text;
mod urls;

use std::io::{self, Read, Write};
use std::mem::ManuallyDrop;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

use crate::wire::{HEAD, ToWorker, framed, message};
use crate::worker::confine::Seconds;
use crate::worker::isolate::Isolate;

/// Runs a function for the edge that has started this process, with a socket as its standard input.
pub fn run() -> ExitCode {
    let socket = io::stdin().as_fd().try_clone_to_owned().map(UnixStream::from);
    let Some(socket) = socket.ok().filter(|socket| socket.peer_addr().is_ok()) else {
        let told = writeln!(
            io::stderr(),
            "meridian function-worker: internal command that edges start to run site functions"
        );
        return ExitCode::from(if told.is_ok() { 2 } else { 1 });
    };
    match serve(socket) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_gone) => ExitCode::FAILURE, // the edge has ended, and needs no message
    }
}

fn serve(mut socket: UnixStream) -> io::Result<()> {
    let Some(ToWorker::Load(load)) = receive(&mut socket)? else { return Ok(()) };
    confine::confine(&socket, load.limits.memory)?;
    let mut seconds = Seconds::default();
    seconds.allow(Duration::ZERO)?;
    let (isolate, turn) = Isolate::load(&load);
    socket.write_all(&framed(&turn)?)?;
    drop(load);
    let Some(isolate) = isolate else { return Ok(()) };
    let mut isolate = ManuallyDrop::new(isolate); // the process ends with it
    while let Some(message) = receive(&mut socket)? {
        let turn = isolate.turn(message);
        seconds.allow(turn.total)?;
        socket.write_all(&framed(&turn)?)?;
    }
    Ok(())
}

/// The next message; `None`: the edge needs this process no more.
fn receive(socket: &mut UnixStream) -> io::Result<Option<ToWorker>> {
    let mut head = [0; HEAD];
    match socket.read_exact(&mut head) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let length = usize::try_from(u32::from_le_bytes(head)).map_err(io::Error::other)?;
    let mut frame = vec![0; length];
    socket.read_exact(&mut frame)?;
    message(&frame).map(Some)
}
