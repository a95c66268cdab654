//! Passes sockets to another process over a Unix socket (`SCM_RIGHTS`).

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};

use rustix::cmsg_space;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

/// Max sockets in one message. Linux allows 253.
pub const MAX_PASSED: usize = 64;

/// Sends the byte `mark` with copies of up to [`MAX_PASSED`] sockets.
pub fn send_sockets(channel: impl AsFd, mark: u8, sockets: &[impl AsFd]) -> io::Result<()> {
    let sockets: Vec<_> = sockets.iter().map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(MAX_PASSED))];
    let mut rights = SendAncillaryBuffer::new(&mut space);
    if !rights.push(SendAncillaryMessage::ScmRights(&sockets)) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    // No flag is needed against SIGPIPE: Rust programs ignore it.
    sendmsg(channel, &[IoSlice::new(&[mark])], &mut rights, SendFlags::empty())?;
    Ok(())
}

/// Receives a message into `buffer`, and returns its length and sockets. A child process that starts
/// during the call could inherit them; later ones do not.
pub fn receive_sockets(channel: impl AsFd, buffer: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(MAX_PASSED))];
    let mut rights = RecvAncillaryBuffer::new(&mut space);
    let received =
        recvmsg(channel, &mut [IoSliceMut::new(buffer)], &mut rights, RecvFlags::empty())?;
    let mut sockets = Vec::new();
    for message in rights.drain() {
        if let RecvAncillaryMessage::ScmRights(fds) = message {
            sockets.extend(fds);
        }
    }
    sockets.iter().try_for_each(|socket| fcntl_setfd(socket, FdFlags::CLOEXEC))?;
    Ok((received.bytes, sockets))
}
