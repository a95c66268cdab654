//! How a site behaves when the edge may have missed purges: `control_loss` and `max_control_lag`.

use serde::{Deserialize, Serialize};

use crate::units::HumanDuration;

/// How to use cached responses while the control plane has been unreachable for too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ControlLoss {
    /// Use them as usual, with a note in `Cache-Status` such as `detail="control-lag=41s"`.
    #[default]
    ServeStale,
    /// Revalidate before each use. If that fails, `stale_if_error` applies.
    Revalidate,
    /// Do not use them. Without an origin, clients get a 503.
    FailClosed,
}

impl ControlLoss {
    /// The name used in the configuration, in `explain` and in metrics.
    pub const fn token(self) -> &'static str {
        match self {
            Self::ServeStale => "serve_stale",
            Self::Revalidate => "revalidate",
            Self::FailClosed => "fail_closed",
        }
    }
}

/// The default of `max_control_lag`: enough for many heartbeats and some elections.
pub(crate) fn default_max_lag() -> HumanDuration {
    HumanDuration::secs(10)
}

/// The minimum of `max_control_lag`: it must exceed a few heartbeats.
pub(crate) const MIN_LAG: HumanDuration = HumanDuration::millis(100);

/// The maximum of `max_control_lag`.
pub(crate) const MAX_LAG: HumanDuration = HumanDuration::secs(365 * 86_400);
