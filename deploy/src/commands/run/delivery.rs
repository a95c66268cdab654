//! Delays the exit while the kernel still sends the ends of responses from closed sockets. A container's
//! network ends with its process, and those clients would wait until their timeout.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_control_node::sys::platform;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Max polls without progress, so that a dead client does not take the whole drain timeout.
const MAX_IDLE_POLLS: u32 = 100;

/// Up to this size, only the messages that close an idle connection are left.
const MAX_CLOSING_BYTES: u64 = 128;

/// Waits for the clients of `ports`, at most until `deadline`.
pub(super) async fn wait_for_delivery(ports: &[u16], deadline: Instant) {
    let first = platform::list_closing_queues(ports);
    let bytes = count_response_bytes(&first, &first);
    if bytes == 0 {
        return;
    }
    tracing::info!(bytes, "waiting for clients to receive the last responses");
    let bytes = poll_while_shrinking(bytes, async || {
        sleep(deadline.checked_duration_since(Instant::now())?.min(POLL_INTERVAL)).await;
        Some(count_response_bytes(&first, &platform::list_closing_queues(ports)))
    })
    .await;
    if bytes > 0 {
        tracing::warn!(bytes, "exiting before clients have received the last responses");
    }
}

/// The bytes that are `now` left in the sockets that had a response at `first`. The end of a
/// response can be as small as a closing message.
fn count_response_bytes(first: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> u64 {
    let busy = first.iter().filter(|(_, bytes)| **bytes > MAX_CLOSING_BYTES);
    busy.filter_map(|(socket, _)| now.get(socket)).sum()
}

/// Returns the bytes that are left. `poll` returns `None` when the time is over.
async fn poll_while_shrinking(mut bytes: u64, mut poll: impl AsyncFnMut() -> Option<u64>) -> u64 {
    let mut idle_polls = 0;
    while bytes > 0 && idle_polls < MAX_IDLE_POLLS {
        let Some(left) = poll().await else { break };
        idle_polls = if left < bytes { 0 } else { idle_polls + 1 };
        bytes = left;
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_the_end_of_a_response_but_not_for_idle_clients() {
        let list = |download| BTreeMap::from([("download".into(), download), ("idle".into(), 40)]);
        assert_eq!(count_response_bytes(&list(50_000), &list(30)), 30);
        assert_eq!(count_response_bytes(&list(50_000), &BTreeMap::new()), 0);
    }

    #[tokio::test]
    async fn waits_for_slow_clients_but_not_for_stalled_ones() {
        for (polls_per_byte, max_polls, want) in [(90, 999, 0), (110, 999, 3), (90, 100, 2)] {
            let mut polls = (1..max_polls).map(|poll| 3 - poll / polls_per_byte);
            assert_eq!(poll_while_shrinking(3, async || polls.next()).await, want);
        }
    }
}
