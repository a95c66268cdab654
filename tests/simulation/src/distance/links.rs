//! Long and narrow links between regions. The simulated network has neither a rate nor
//! retransmissions, so nodes connect to each other through a relay that adds both.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::sleep;
use turmoil::net::{TcpListener, TcpStream};

use crate::cluster::{control, controls};

pub(super) const RELAY: &str = "relay";
pub(super) const REGIONS: usize = 3;

const MAX_ROUND_TRIP: Duration = Duration::from_millis(300);
/// In bytes per second.
const RATES: [u32; 3] = [250_000, 500_000, 10_000_000];
const CHUNK_SIZE: usize = 8 << 10;

/// One direction between two regions.
struct Link {
    delay: Duration,
    rate: u32,
    /// When it has sent all that it has accepted.
    free_at: Cell<Duration>,
    stalled_until: Cell<Duration>,
}

/// The links, by their first and their last region.
pub(super) struct Links([[Link; REGIONS]; REGIONS]);

fn read_clock() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

async fn wait_until(time: Duration) {
    if let Some(left) = time.checked_sub(read_clock()) {
        sleep(left).await;
    }
}

/// The port of the relay at which nodes in the region `from` reach the replica in `to`.
pub(super) fn choose_port(from: usize, to: usize) -> u16 {
    u16::try_from(9_000 + from * REGIONS + to).expect("there are few regions")
}

impl Links {
    /// Draws the links. The first region is always at the greatest distance from the last.
    pub(super) fn draw(chance: &mut StdRng) -> Self {
        let rate = RATES[chance.random_range(0..RATES.len())];
        let mut draw = || MAX_ROUND_TRIP.mul_f64(chance.random_range(0.5..1.0));
        let round_trips = [draw(), MAX_ROUND_TRIP, draw()];
        Self(std::array::from_fn(|from| {
            std::array::from_fn(|to| Link {
                delay: if from == to { Duration::ZERO } else { round_trips[from + to - 1] / 2 },
                rate: if from == to { u32::MAX } else { rate },
                free_at: Cell::default(),
                stalled_until: Cell::default(),
            })
        }))
    }

    pub(super) fn find_round_trip(&self, one: usize, other: usize) -> Duration {
        self.0[one][other].delay * 2
    }

    /// Holds up everything between `region` and the others for `time`.
    pub(super) fn stall(&self, region: usize, time: Duration) {
        for other in (0..REGIONS).filter(|other| *other != region) {
            self.0[region][other].stalled_until.set(read_clock() + time);
            self.0[other][region].stalled_until.set(read_clock() + time);
        }
    }

    pub(super) async fn serve(self: Rc<Self>) -> turmoil::Result {
        for from in 0..REGIONS {
            for to in 0..REGIONS {
                let listener = TcpListener::bind(("0.0.0.0", choose_port(from, to))).await?;
                let links = Rc::clone(&self);
                spawn_local(async move {
                    while let Ok((client, _)) = listener.accept().await {
                        spawn_local(Rc::clone(&links).relay(client, from, to));
                    }
                });
            }
        }
        std::future::pending().await
    }

    async fn relay(self: Rc<Self>, client: TcpStream, from: usize, to: usize) {
        sleep(self.find_round_trip(from, to) * 2).await; // the handshakes of TCP and TLS
        let Ok(server) = TcpStream::connect(control(controls()[to])).await else { return };
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        tokio::select! {
            biased;
            () = self.0[from][to].carry(from_client, to_server) => {}
            () = self.0[to][from].carry(from_server, to_client) => {}
        }
    }
}

impl Link {
    /// Copies until either side closes. Connections share the rate, chunk by chunk.
    async fn carry(&self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        let (sender, mut in_flight) = mpsc::channel(1_024);
        let sending = async move {
            let mut chunk = [0; CHUNK_SIZE];
            while let Ok(size @ 1..) = from.read(&mut chunk).await {
                wait_until(self.stalled_until.get()).await;
                let time = Duration::from_secs_f64(size as f64 / f64::from(self.rate));
                let sent_at = self.free_at.get().max(read_clock()) + time;
                self.free_at.set(sent_at);
                if sender.send((sent_at + self.delay, chunk[..size].to_vec())).await.is_err() {
                    return;
                }
                wait_until(sent_at).await;
            }
        };
        let receiving = async move {
            while let Some((arrives_at, chunk)) = in_flight.recv().await {
                wait_until(arrives_at).await;
                if to.write_all(&chunk).await.is_err() {
                    return;
                }
            }
        };
        tokio::join!(sending, receiving);
    }
}
