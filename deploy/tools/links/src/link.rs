//! The state of one link, its counters, and its changes.
//!
//! # Invariants
//! - Every connection applies a change before the API responds: it checks the state before each
//!   chunk, and `applied` confirms that the listener has applied it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use meridian_config::units::{Address, ByteSize, HumanDuration, NodeName};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::change::Effect;
use crate::rate_limiter::RateLimiter;
use crate::selector::Node;
use crate::shape::{Direction, PerDirection, Shape};
use crate::view::{Connections, DirectionView, LinkView};

/// The timeout for the listener to apply a change; after it, the API responds anyway.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The current settings of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LinkState {
    pub(crate) shapes: PerDirection<Shape>,
    /// Number of half-closes requested. When it grows, each open connection closes that direction.
    pub(crate) half_closes: PerDirection<u64>,
    /// Number of resets requested. When it grows, all open connections are reset.
    pub(crate) resets: u64,
    /// Number of changes so far.
    version: u64,
}

impl LinkState {
    /// Whether either direction is cut, which prevents new connections.
    pub(crate) fn is_cut(&self) -> bool {
        self.shapes.forward.cut || self.shapes.reverse.cut
    }

    /// The round-trip delay, without jitter.
    pub(crate) fn round_trip(&self) -> Duration {
        self.shapes.forward.delay.saturating_add(self.shapes.reverse.delay)
    }
}

/// The counters and the rate limiter of one direction.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) bytes: AtomicU64,
    pub(crate) lost: AtomicU64,
    pub(crate) queued: AtomicUsize,
    pub(crate) limiter: RateLimiter,
}

/// A proxied link between two nodes.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) from: Node,
    pub(crate) to: Node,
    pub(crate) listen: SocketAddr,
    pub(crate) dial: Address,
    /// The state restored by healing.
    base: PerDirection<Shape>,
    state: watch::Sender<LinkState>,
    applied: watch::Sender<u64>,
    pub(crate) traffic: PerDirection<Traffic>,
    pub(crate) open: AtomicU64,
    pub(crate) accepted: AtomicU64,
    pub(crate) reset: AtomicU64,
    /// Random seed for the jitter and loss of the link's connections.
    pub(crate) seed: u64,
}

impl Link {
    /// A link in the state `base`.
    pub(crate) fn new(
        from: Node,
        to: Node,
        listen: SocketAddr,
        dial: Address,
        base: PerDirection<Shape>,
        seed: u64,
    ) -> Arc<Self> {
        let half_closes = PerDirection { forward: 0, reverse: 0 };
        let state = LinkState { shapes: base, half_closes, resets: 0, version: 0 };
        Arc::new(Self {
            from,
            to,
            listen,
            dial,
            base,
            state: watch::Sender::new(state),
            applied: watch::Sender::new(0),
            traffic: PerDirection::default(),
            open: AtomicU64::new(0),
            accepted: AtomicU64::new(0),
            reset: AtomicU64::new(0),
            seed,
        })
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<LinkState> {
        self.state.subscribe()
    }

    /// Records that the listener has applied `state`.
    pub(crate) fn mark_applied(&self, state: &LinkState) {
        self.applied.send_replace(state.version);
    }

    /// Applies `effect` to `directions`.
    pub(crate) fn apply(&self, directions: &[Direction], effect: Effect) {
        self.state.send_modify(|state| {
            state.version += 1;
            let mut needs_reset = effect == Effect::Reset;
            for direction in directions {
                let shape = state.shapes.get_mut(*direction);
                let was_cut = shape.cut;
                match effect {
                    Effect::Cut => shape.cut = true,
                    Effect::Delay(delay, jitter) => (shape.delay, shape.jitter) = (delay, jitter),
                    Effect::Loss(percent) => shape.loss_percent = percent,
                    Effect::Rate(rate) => shape.rate = Some(rate),
                    Effect::Slice(slice) => shape.slice = Some(slice),
                    Effect::Heal => *shape = *self.base.get(*direction),
                    Effect::Reset => {}
                    Effect::HalfClose => *state.half_closes.get_mut(*direction) += 1,
                }
                // Bytes were dropped while the link was cut, so open streams cannot resume.
                needs_reset |= was_cut && effect == Effect::Heal;
                self.traffic.get(*direction).limiter.clear();
            }
            if needs_reset {
                state.resets += 1;
            }
        });
    }

    /// Waits until the listener has applied all earlier changes, or until the timeout.
    pub(crate) async fn wait_until_applied(&self) {
        let version = self.state.borrow().version;
        let mut applied = self.applied.subscribe();
        // A change succeeds even if the listener is gone or slow.
        drop(timeout(APPLY_TIMEOUT, applied.wait_for(|applied| *applied >= version)).await);
    }

    /// The link's state as the API reports it.
    pub(crate) fn view(&self) -> LinkView {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let state = *self.state.borrow();
        let direction = |direction: Direction| {
            let shape = state.shapes.get(direction);
            let traffic = self.traffic.get(direction);
            let queued = traffic.queued.load(Ordering::Relaxed);
            DirectionView {
                cut: shape.cut,
                delay: HumanDuration::from(shape.delay),
                jitter: HumanDuration::from(shape.jitter),
                loss_percent: shape.loss_percent,
                rate: shape.rate.map(|rate| ByteSize::bytes(rate.get())),
                slice: shape.slice.map(|slice| ByteSize::bytes(slice.get())),
                bytes: count(&traffic.bytes),
                lost_bytes: count(&traffic.lost),
                held_bytes: u64::try_from(queued).unwrap_or(u64::MAX),
            }
        };
        LinkView {
            from: self.from.name.clone(),
            from_region: self.from.region.clone(),
            to: self.to.name.clone(),
            to_region: self.to.region.clone(),
            listen: self.listen.to_string(),
            dial: self.dial.clone(),
            connections: Connections {
                open: count(&self.open),
                accepted: count(&self.accepted),
                reset: count(&self.reset),
            },
            there: direction(Direction::Forward),
            back: direction(Direction::Reverse),
        }
    }

    /// The directions in which bytes go from a node in `a` to one in `b`; both unless `one_way`.
    pub(crate) fn select_directions(
        &self,
        is_a: impl Fn(&NodeName) -> bool,
        is_b: impl Fn(&NodeName) -> bool,
        one_way: bool,
    ) -> Vec<Direction> {
        let matches = |from: &NodeName, to: &NodeName| {
            is_a(from) && is_b(to) || !one_way && is_b(from) && is_a(to)
        };
        let from = &self.from.name;
        let to = &self.to.name;
        let directions =
            [(Direction::Forward, matches(from, to)), (Direction::Reverse, matches(to, from))];
        directions
            .into_iter()
            .filter(|(_, is_selected)| *is_selected)
            .map(|(direction, _)| direction)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use meridian_config::units::NodeName;

    use super::Link;
    use crate::change::Effect;
    use crate::selector::Node;
    use crate::shape::{Direction, PerDirection, Shape};

    fn link(base: PerDirection<Shape>) -> Arc<Link> {
        let node = |name: &str| Node { name: name.parse().unwrap(), role: "edge", region: None };
        let address = "127.0.0.1:1";
        let (from, to) = (node("x"), node("y"));
        Link::new(from, to, address.parse().unwrap(), address.parse().unwrap(), base, 0)
    }

    #[test]
    fn directions_are_named_by_the_sender() {
        let link = link(PerDirection::default());
        let ways = |a: &str, b: &str, one_way: bool| {
            let is = |word: &str| {
                let word = word.to_owned();
                move |name: &NodeName| name.as_str() == word
            };
            link.select_directions(is(a), is(b), one_way)
        };
        assert_eq!(ways("x", "y", true), [Direction::Forward]);
        assert_eq!(ways("y", "x", true), [Direction::Reverse]);
        assert_eq!(ways("y", "x", false), [Direction::Forward, Direction::Reverse]);
        assert_eq!(ways("x", "z", false), []);
    }

    #[test]
    fn healing_restores_the_initial_state() {
        let delayed = Shape::with_delay(Duration::from_millis(45));
        let base = PerDirection { forward: delayed, reverse: delayed };
        let link = link(base);
        let state = || *link.subscribe().borrow();
        link.apply(&[Direction::Forward], Effect::Delay(Duration::from_secs(30), Duration::ZERO));
        assert_eq!(state().shapes.forward.delay, Duration::from_secs(30));
        link.apply(&[Direction::Forward, Direction::Reverse], Effect::Heal);
        assert_eq!((state().shapes, state().resets), (base, 0));
        link.apply(&[Direction::Reverse], Effect::Cut);
        assert!(state().is_cut() && state().resets == 0);
        link.apply(&[Direction::Forward], Effect::Heal);
        assert!(state().is_cut() && state().resets == 0, "the other way is not healed");
        link.apply(&[Direction::Reverse], Effect::Heal);
        assert_eq!((state().shapes, state().resets), (base, 1));
    }
}
