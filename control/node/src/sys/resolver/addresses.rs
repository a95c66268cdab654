//! The addresses of one name, and when it lost one. Pure state.
//!
//! Some name servers, such as Consul's, return other addresses of a name each time. Such an answer
//! looks like a move, so the query is repeated at once: a name that has moved stays where it is.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

/// How often the query is repeated after a move. A random choice of one in two passes for a move
/// once in 16 times, which only costs the open connections.
const REPEATS: u8 = 4;
/// A name whose answers vary has lost an address that they omit for this long.
const MAX_OMITTED_TIME: Duration = Duration::from_secs(30);
/// Max omitted addresses that a name keeps.
const MAX_OMITTED: usize = 256;

#[derive(Default)]
pub(super) struct Addresses {
    /// The last answer. New connections use only these.
    pub(super) current: Vec<SocketAddr>,
    /// When the name last lost a private address.
    pub(super) moved_at: Option<Instant>,
    /// How many more queries should follow at once.
    pub(super) repeats: u8,
    /// Private addresses that the name still has although its last answer omits them, and since when.
    omitted: Vec<(IpAddr, Instant)>,
}

/// Whether `ip` may go to another server at any moment. A public address keeps its owner, and large
/// sites answer each query with other ones.
pub(in crate::sys) fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let is_shared = matches!(ip.octets(), [100, 64..128, ..]); // RFC 6598
            ip.is_private() || ip.is_loopback() || is_shared
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_loopback(),
    }
}

impl Addresses {
    pub(super) fn contains(&self, ip: IpAddr) -> bool {
        self.current.iter().any(|address| address.ip() == ip)
            || self.omitted.iter().any(|(omitted, _)| *omitted == ip)
    }

    pub(super) fn has_private(&self) -> bool {
        self.current.iter().any(|address| is_private(address.ip()))
    }

    /// Applies the `answer` to a query, which is empty if the name does not exist.
    pub(super) fn replace(&mut self, answer: Vec<SocketAddr>, now: Instant) {
        let is_missing = |ip: IpAddr| !answer.iter().any(|address| address.ip() == ip);
        let before = self.current.iter().map(SocketAddr::ip);
        let missing: Vec<IpAddr> = before.filter(|ip| is_private(*ip) && is_missing(*ip)).collect();
        // Containers that stop or start one after another change the number of addresses.
        let is_exchange = answer.len() == self.current.len();
        let has_just_changed = self.repeats > 0 || !self.omitted.is_empty();
        self.omitted.retain(|(ip, _)| is_missing(*ip));
        if missing.is_empty() {
            self.repeats = self.repeats.saturating_sub(1);
        } else if is_exchange && has_just_changed {
            self.omitted.extend(missing.into_iter().map(|ip| (ip, now)));
            self.repeats = 0;
        } else {
            self.moved_at = Some(now);
            self.omitted.clear();
            self.repeats = if is_exchange { REPEATS } else { 0 };
        }
        self.current = answer;
        self.expire_omitted(now);
    }

    fn expire_omitted(&mut self, now: Instant) {
        let expired = self.omitted.partition_point(|(_, since)| now >= *since + MAX_OMITTED_TIME);
        let lost = expired.max(self.omitted.len().saturating_sub(MAX_OMITTED));
        if lost > 0 {
            self.omitted.drain(..lost);
            self.moved_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::ticks;

    /// Applies each answer, one second after the last. Returns the seconds at which the name moved.
    fn list_moves(answers: &[&[u8]]) -> Vec<u64> {
        let start = ticks::now();
        let mut addresses = Addresses::default();
        let mut moves = Vec::new();
        for (second, answer) in (0..).zip(answers) {
            let now = start + Duration::from_secs(second);
            let answer = answer.iter().map(|last| SocketAddr::from(([10, 0, 0, *last], 0)));
            addresses.replace(answer.collect(), now);
            moves.extend((addresses.moved_at == Some(now)).then_some(second));
        }
        moves
    }

    #[test]
    fn varying_answers_are_one_move_at_most() {
        assert_eq!(list_moves(&[&[1][..], &[2], &[3]].repeat(40)), [1]);
        assert_eq!(list_moves(&[&[1][..], &[2], &[2], &[1]].repeat(40)), [1]);
        assert_eq!(list_moves(&[&[1, 2, 3][..], &[4, 5, 1], &[2, 3, 4]].repeat(40)), [1]);
    }

    #[test]
    fn containers_move_each_time() {
        let swaps = [[&[1][..]; 5], [&[2][..]; 5], [&[1][..]; 5], [&[2][..]; 5]].concat();
        assert_eq!(list_moves(&swaps), [5, 10, 15]);
        assert_eq!(list_moves(&[&[1, 2, 3], &[2, 3], &[3], &[], &[1]]), [1, 2, 3]);
    }

    #[test]
    fn a_name_with_varying_answers_can_lose_an_address() {
        let answers = [vec![&[1][..], &[2], &[3]], [&[1][..], &[3]].repeat(30)].concat();
        assert_eq!(list_moves(&answers), [1, 2 + MAX_OMITTED_TIME.as_secs()]);
        assert_eq!(list_moves(&[&[1], &[2], &[3], &[]]), [1, 3]);
    }
}
