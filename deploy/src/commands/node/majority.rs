//! `meridian node wait-to-stop`: delays the stop of a replica that the majority needs. A rollout in
//! Kubernetes deletes the next pod even while another one is down.
//!
//! If every replica of the majority waits, all are meant to stop, and none will return. The commands
//! find that out from datagrams, which they send each other at the port numbers of the API.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Uri};
use meridian_control_client::client::ApiClient;
use meridian_control_node::sys;
use meridian_support::error::CommandError;
use meridian_support::output::print_notice;
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than an election, during which no replica is ready.
const ELECTION_TIME: Duration = Duration::from_secs(15);
const MAX_REPLY_SIZE: usize = 4_096;
/// Max datagrams that are read in one round.
const MAX_NOTICES: usize = 256;

/// Exchanges the notice "I am waiting" with the commands of the other replicas.
struct Notices {
    socket: UdpSocket,
    id: [u8; 8],
}

impl Notices {
    async fn open(replica: &str) -> io::Result<Self> {
        let port = replica.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let port: u16 = port.ok_or_else(|| io::Error::other("the address has no port"))?;
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
        Ok(Self { socket, id: sys::random_u64().to_be_bytes() })
    }

    async fn send_to_all(&self, all: &[String]) {
        for address in all {
            // The next round repeats it.
            drop(timeout(PROBE_TIMEOUT, self.socket.send_to(&self.id, address.as_str())).await);
        }
    }

    /// The commands that have sent a notice since the last call, and this one.
    fn count_waiting(&self) -> usize {
        let mut waiting = BTreeSet::from([self.id]);
        let mut id = [0; 8];
        for _ in 0..MAX_NOTICES {
            let Ok(length) = self.socket.try_recv(&mut id) else { break };
            if length == id.len() {
                waiting.insert(id);
            }
        }
        waiting.len()
    }
}

/// Fails if there is no majority to keep, so that waiting would not help.
pub(super) async fn wait_to_stop(replica: &str, all: &[String]) -> Result<(), CommandError> {
    let majority = all.len() / 2 + 1;
    // Without notices, this replica still waits for a majority, which is the safe side.
    let notices = Notices::open(replica).await.inspect_err(|error| {
        print_notice(&format!("warning: cannot detect whether all replicas stop: {error}"));
    });
    let mut needed_at = sys::now();
    let mut has_reported = false;
    while sys::now() < needed_at + ELECTION_TIME {
        // `all` may have this replica under another address, so it is subtracted afterwards.
        let was_ready = is_in_quorum(replica).await;
        let mut ready = 0;
        for address in all {
            ready += usize::from(is_in_quorum(address).await);
        }
        let is_ready = was_ready || is_in_quorum(replica).await;
        if ready >= majority + usize::from(is_ready) {
            return Ok(());
        }
        if let Ok(notices) = &notices {
            if ready >= majority {
                notices.send_to_all(all).await;
            }
            // Another one may have received this notice first, and stopped already.
            if notices.count_waiting() >= ready.max(majority) {
                return Ok(());
            }
        }
        if ready >= majority {
            needed_at = sys::now();
            if !std::mem::replace(&mut has_reported, true) {
                print_notice(&format!("the majority needs {replica}: waiting for another replica"));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(CommandError::Failed("no majority of the replicas is ready".to_owned()))
}

async fn is_in_quorum(address: &str) -> bool {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = Uri::from_static("/readyz?quorum=true");
    let deadline = sys::now() + PROBE_TIMEOUT;
    let reply = ApiClient::plain(address).call(request, MAX_REPLY_SIZE, deadline).await;
    reply.is_ok_and(|reply| reply.status().is_success())
}
