//! Lists the closed TCP sockets that still have bytes to deliver, with sock_diag(7).
//!
//! A process has no descriptor for those. `/proc/net/tcp` has them too, but the kernel would print every
//! socket of the host for it.

use std::collections::BTreeMap;
use std::io;

use rustix::net::netlink::SOCK_DIAG;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use rustix::net::{recv, send, socket_with};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `NLM_F_REQUEST` and `NLM_F_DUMP`.
const DUMP_FLAGS: u16 = 0x301;
const IPPROTO_TCP: u8 = 6;
/// `FIN_WAIT1`, `LAST_ACK` and `CLOSING`.
const CLOSING_STATES: u32 = 1 << 4 | 1 << 9 | 1 << 11;
/// `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_SIZE: u32 = 72;

/// The unacknowledged bytes of each closed TCP socket at one of the local `ports`, by its ID.
///
/// # Errors
/// If the kernel has no sock_diag.
pub fn list_closing_queues(ports: &[u16]) -> io::Result<BTreeMap<u64, u64>> {
    let kind = SocketType::DGRAM;
    let socket = socket_with(AddressFamily::NETLINK, kind, SocketFlags::CLOEXEC, Some(SOCK_DIAG))?;
    let mut queues = BTreeMap::new();
    let mut buffer = vec![0; 32 << 10];
    for family in [AddressFamily::INET, AddressFamily::INET6] {
        send(&socket, &build_request(family), SendFlags::empty())?;
        loop {
            let (length, _) = recv(&socket, &mut buffer, RecvFlags::empty())?;
            if add_sockets(buffer.get(..length).unwrap_or_default(), ports, &mut queues).is_none() {
                break;
            }
        }
    }
    Ok(queues)
}

fn build_request(family: AddressFamily) -> Vec<u8> {
    let family = u8::try_from(family.as_raw()).unwrap_or_default();
    let mut request = [
        &REQUEST_SIZE.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &DUMP_FLAGS.to_ne_bytes(),
        &[0; 8],
        &[family, IPPROTO_TCP, 0, 0],
        &CLOSING_STATES.to_ne_bytes(),
    ]
    .concat();
    request.resize(REQUEST_SIZE as usize, 0);
    request
}

/// Reads the `inet_diag_msg` of each message. `None`: the list has ended.
fn add_sockets(mut messages: &[u8], ports: &[u16], queues: &mut BTreeMap<u64, u64>) -> Option<()> {
    loop {
        if u16::from_ne_bytes(read_at(messages, 4)?) != SOCK_DIAG_BY_FAMILY {
            return None;
        }
        if ports.contains(&u16::from_be_bytes(read_at(messages, 20)?)) {
            let cookie = u64::from_ne_bytes(read_at(messages, 60)?);
            queues.insert(cookie, u32::from_ne_bytes(read_at(messages, 76)?).into());
        }
        let length = u32::from_ne_bytes(read_at(messages, 0)?);
        messages = messages.get(length.next_multiple_of(4) as usize..)?;
        if messages.is_empty() {
            return Some(());
        }
    }
}

fn read_at<const N: usize>(message: &[u8], offset: usize) -> Option<[u8; N]> {
    message.get(offset..)?.first_chunk().copied()
}
