//! Delays the exit while the kernel still sends the ends of responses from closed sockets. A container's
//! network ends with its process, and those clients would wait until their timeout.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_control_node::sys::platform;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Up to this size, only the messages that close an idle connection are left.
const MAX_CLOSING_BYTES: u64 = 128;

/// Waits for the clients of `ports`, at most until `deadline`. A pause is no sign of a dead client:
/// a slow one acknowledges nothing until it has read much of its receive buffer.
pub(super) async fn wait_for_delivery(ports: &[u16], deadline: Instant) {
    let first = list_queues(ports);
    let mut bytes = count_response_bytes(&first, &first);
    if bytes == 0 {
        return;
    }
    tracing::info!(bytes, "waiting for clients to receive the last responses");
    while bytes > 0
        && let Some(time_left) = deadline.checked_duration_since(Instant::now())
    {
        sleep(time_left.min(POLL_INTERVAL)).await;
        bytes = count_response_bytes(&first, &list_queues(ports));
    }
    if bytes > 0 {
        tracing::warn!(bytes, "exiting before clients have received the last responses");
    }
}

fn list_queues(ports: &[u16]) -> BTreeMap<u64, u64> {
    platform::list_closing_queues(ports).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot see whether clients have received the last responses");
        BTreeMap::new()
    })
}

/// The bytes that are `now` left in the sockets that had a response at `first`. The end of a
/// response can be as small as a closing message.
fn count_response_bytes(first: &BTreeMap<u64, u64>, now: &BTreeMap<u64, u64>) -> u64 {
    let busy = first.iter().filter(|(_, bytes)| **bytes > MAX_CLOSING_BYTES);
    busy.filter_map(|(socket, _)| now.get(socket)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_the_end_of_a_response_but_not_for_idle_clients() {
        let list = |download| BTreeMap::from([(1, download), (2, 40)]);
        assert_eq!(count_response_bytes(&list(50_000), &list(30)), 30);
        assert_eq!(count_response_bytes(&list(50_000), &BTreeMap::new()), 0);
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    #[tokio::test(start_paused = true)]
    async fn waits_for_a_client_that_pauses_but_not_past_the_deadline() {
        use std::io::{self, Write as _};
        use std::net::{TcpListener, TcpStream};

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        server.set_nonblocking(true).unwrap();
        while server.write(&[0; 4_096]).is_ok() {}
        drop(server);

        let ports = [address.port()];
        wait_for_delivery(&ports, Instant::now()).await;
        let deadline = Instant::now() + Duration::from_secs(600);
        let mut waiting = Box::pin(wait_for_delivery(&ports, deadline));
        assert!(tokio::time::timeout(Duration::from_secs(20), &mut waiting).await.is_err());
        io::copy(&mut client, &mut io::sink()).unwrap();
        waiting.await;
    }
}
