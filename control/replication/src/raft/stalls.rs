//! Delays elections while this process is short of CPU.
//!
//! openraft measures the leader's silence by the clock. A replica that was not scheduled then
//! blames the leader for heartbeats that it has not read yet, and on a busy machine all replicas do
//! so at once. So a replica that has stalled recently neither requests nor grants a pre-vote until
//! the leader was silent for longer, counting only the time in which the replica ran.
//!
//! # Invariants
//! - Without stalls, nothing is delayed.
//! - The delay ends after a fixed number of ticks, however late they are: a dead leader is always
//!   replaced.
//! - Only pre-votes are withheld, which affects neither safety nor a transfer of leadership.

use std::time::{Duration, Instant};

use meridian_control_node::sys;
use parking_lot::Mutex;

use crate::raft::leadership::leadership;
use crate::raft::state::Raft;

/// Interval of the timer that detects stalls. It notices every stall of 175 ms, which is shorter than
/// any that starts an election by default. An idle replica wakes at this interval anyway.
const TICK: Duration = Duration::from_millis(125);

/// A tick that is this late is a stall.
const MAX_LATENESS: Duration = Duration::from_millis(50);

/// After a stall, the leader must be silent for this many times `raft.election_max`.
const SILENCE_FACTOR: u32 = 4;

/// How long the process counts as busy after a stall: a busy machine usually stays busy.
const BUSY_FOR: Duration = Duration::from_secs(10);

/// This replica takes no part in a pre-vote yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("not voting yet: this replica is short of CPU, and the leader may only be late")]
pub(crate) struct Stalled;

/// Tracks stalls of this process, and how long the leader has been silent while the process was
/// running.
#[derive(Debug)]
pub(crate) struct Stalls {
    election_max: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last_tick: Option<Instant>,
    last_stall: Option<Instant>,
    /// The leader's silence, counted as one [`TICK`] per tick since the last contact; `None` before
    /// the first leader.
    silence: Option<Duration>,
}

impl State {
    fn is_tick_late(&self, now: Instant) -> bool {
        self.last_tick.is_some_and(|last| now.saturating_duration_since(last) > TICK + MAX_LATENESS)
    }

    fn is_busy(&self, now: Instant) -> bool {
        let is_recent = |stall| now.saturating_duration_since(stall) < BUSY_FOR;
        // After a stall, openraft may run before the next tick does.
        self.is_tick_late(now) || self.last_stall.is_some_and(is_recent)
    }
}

impl Stalls {
    pub(crate) fn new(election_max: Duration) -> Self {
        Self { election_max, state: Mutex::default() }
    }

    /// Records that the cluster has a working leader.
    pub(crate) fn record_contact(&self) {
        self.state.lock().silence = Some(Duration::ZERO);
    }

    fn record_tick(&self, now: Instant) {
        let mut state = self.state.lock();
        if state.is_tick_late(now) {
            state.last_stall = Some(now);
        }
        state.last_tick = Some(now);
        state.silence = state.silence.map(|silence| silence.saturating_add(TICK));
    }

    /// Whether this process has stalled recently.
    fn is_busy(&self, now: Instant) -> bool {
        self.state.lock().is_busy(now)
    }

    /// Whether this replica may request or grant a pre-vote.
    pub(crate) fn check_pre_vote(&self, now: Instant) -> Result<(), Stalled> {
        let state = self.state.lock();
        let min_silence = self.election_max * SILENCE_FACTOR;
        match state.silence {
            Some(silence) if state.is_busy(now) && silence < min_silence => Err(Stalled),
            _ => Ok(()),
        }
    }

    /// Ticks forever. Cancel-safe.
    pub(crate) async fn run(&self, raft: &Raft) {
        loop {
            self.record_tick(sys::now());
            // The leader receives no heartbeats, so a quorum acknowledgement counts as contact.
            // Otherwise its own pre-vote could complete a majority.
            let acked = leadership(raft).and_then(|leader| leader.last_quorum_acked());
            if acked.is_some_and(|at| openraft::Instant::elapsed(&at) < self.election_max) {
                self.record_contact();
            }
            // After a stall, a tick must stand for a whole `TICK` in which the process ran.
            let delay = if self.is_busy(sys::now()) { TICK } else { sys::align_period(TICK) };
            tokio::time::sleep(delay).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{BUSY_FOR, Stalled, Stalls, TICK};

    const STALL: Duration = Duration::from_secs(30);

    /// A replica that has just had a heartbeat, with 60 ticks of silence after a stall.
    fn follower() -> (Stalls, Instant) {
        let (stalls, now) = (Stalls::new(TICK * 15), meridian_control_node::sys::now());
        stalls.record_tick(now);
        stalls.record_contact();
        (stalls, now)
    }

    fn tick(stalls: &Stalls, now: &mut Instant, ticks: u32, interval: Duration) {
        for _ in 0..ticks {
            *now += interval;
            stalls.record_tick(*now);
        }
    }

    #[test]
    fn without_stalls_nothing_is_delayed() {
        let (stalls, mut now) = follower();
        for _ in 0..100 {
            tick(&stalls, &mut now, 1, TICK);
            assert_eq!(stalls.check_pre_vote(now), Ok(()));
        }
    }

    #[test]
    fn notices_every_stall_that_can_start_an_election() {
        let raft = meridian_config::control::raft::Raft::default();
        let (stalls, now) = follower();
        assert!(stalls.is_busy(now + raft.election_min.get() - raft.heartbeat.get()));
    }

    #[test]
    fn a_stall_counts_before_the_next_tick() {
        let (stalls, now) = follower();
        assert_eq!(stalls.check_pre_vote(now + STALL), Err(Stalled));
    }

    #[test]
    fn silent_leaders_are_replaced_at_any_speed() {
        for interval in [TICK, TICK * 3, STALL] {
            let (stalls, mut now) = follower();
            tick(&stalls, &mut now, 1, STALL);
            tick(&stalls, &mut now, 58, interval);
            assert_eq!(stalls.check_pre_vote(now), Err(Stalled), "{interval:?}");
            tick(&stalls, &mut now, 1, interval);
            assert_eq!(stalls.check_pre_vote(now), Ok(()), "{interval:?}");
        }
    }

    #[test]
    fn old_stalls_have_no_effect() {
        let (stalls, mut now) = follower();
        tick(&stalls, &mut now, 1, STALL);
        let end = now + BUSY_FOR;
        while now < end {
            stalls.record_contact();
            assert_eq!(stalls.check_pre_vote(now), Err(Stalled));
            tick(&stalls, &mut now, 1, TICK);
        }
        assert_eq!(stalls.check_pre_vote(now), Ok(()));
    }

    #[test]
    fn the_first_election_is_not_delayed() {
        let (stalls, mut now) = (Stalls::new(TICK * 15), meridian_control_node::sys::now());
        tick(&stalls, &mut now, 2, STALL);
        assert_eq!(stalls.check_pre_vote(now), Ok(()));
    }
}
