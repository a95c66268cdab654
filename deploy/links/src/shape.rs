//! The behaviour of one direction of a link.

use std::num::NonZeroU64;
use std::time::Duration;

/// The behaviour of one direction. The default changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Shape {
    /// Drops all bytes without informing either end.
    pub cut: bool,
    /// Delay of each byte.
    pub delay: Duration,
    /// Random additional delay up to this; the order of bytes is kept.
    pub jitter: Duration,
    /// Percentage of packets that are dropped, and arrive after a retransmission.
    pub loss_percent: u8,
    /// Bytes per second for all connections together.
    pub rate: Option<NonZeroU64>,
    /// Largest write.
    pub slice: Option<NonZeroU64>,
}

impl Shape {
    /// Only a delay.
    pub fn delayed(delay: Duration) -> Self {
        Self { delay, ..Self::default() }
    }

    /// Whether bytes pass unchanged.
    pub(crate) fn is_plain(&self) -> bool {
        *self == Self::default()
    }
}

/// A direction of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// From the connecting node.
    There,
    /// To the connecting node.
    Back,
}

/// A value for each direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Ways<T> {
    /// For the direction from the connecting node.
    pub there: T,
    /// For the direction to the connecting node.
    pub back: T,
}

impl<T> Ways<T> {
    /// The value for `way`.
    pub fn of(&self, way: Way) -> &T {
        match way {
            Way::There => &self.there,
            Way::Back => &self.back,
        }
    }

    /// The mutable value for `way`.
    pub fn of_mut(&mut self, way: Way) -> &mut T {
        match way {
            Way::There => &mut self.there,
            Way::Back => &mut self.back,
        }
    }
}
