//! A stub for parking idle sockets in a simulation, where each connection keeps its task.

use std::io;

use meridian_control_node::sys::TcpStream;

/// Holds no socket.
pub(super) struct IdleSockets<T>(std::marker::PhantomData<T>);

impl<T> IdleSockets<T> {
    pub(super) const fn new() -> io::Result<Self> {
        Ok(Self(std::marker::PhantomData))
    }

    pub(super) fn add(&mut self, _stream: TcpStream, _data: T) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) async fn next(&mut self) -> io::Result<(io::Result<TcpStream>, T)> {
        std::future::pending().await
    }

    pub(super) const fn pop_ready(&mut self) -> Option<(io::Result<TcpStream>, T)> {
        None
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        std::iter::empty()
    }

    pub(super) fn wake_if(&mut self, _is_due: impl Fn(&mut T) -> bool) {}
}
