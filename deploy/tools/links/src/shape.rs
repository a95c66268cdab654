//! Traffic shaping for one direction of a link.

use std::num::NonZeroU64;
use std::time::Duration;

/// The traffic shaping of one direction. The default changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Shape {
    /// Drops all bytes without informing either end.
    pub cut: bool,
    /// Delay of each byte.
    pub delay: Duration,
    /// Max random additional delay. Bytes stay in order.
    pub jitter: Duration,
    /// Percentage of packets that are dropped, and arrive after a retransmission.
    pub loss_percent: u8,
    /// Bytes per second for all connections together.
    pub rate: Option<NonZeroU64>,
    /// Max size of a write.
    pub slice: Option<NonZeroU64>,
}

impl Shape {
    /// A shape with only a delay.
    pub fn with_delay(delay: Duration) -> Self {
        Self { delay, ..Self::default() }
    }

    /// Whether bytes pass unchanged.
    pub(crate) fn is_unshaped(&self) -> bool {
        *self == Self::default()
    }
}

/// A direction of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the connecting node.
    Forward,
    /// To the connecting node.
    Reverse,
}

/// A value for each direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PerDirection<T> {
    /// For the direction from the connecting node.
    pub forward: T,
    /// For the direction to the connecting node.
    pub reverse: T,
}

impl<T> PerDirection<T> {
    /// The value for `direction`.
    pub fn get(&self, direction: Direction) -> &T {
        match direction {
            Direction::Forward => &self.forward,
            Direction::Reverse => &self.reverse,
        }
    }

    /// The mutable value for `direction`.
    pub fn get_mut(&mut self, direction: Direction) -> &mut T {
        match direction {
            Direction::Forward => &mut self.forward,
            Direction::Reverse => &mut self.reverse,
        }
    }
}
