//! The origins of an edge in `meridian status`: breakers and attempts.

use meridian_control_wire::edge_status::{EdgeStatus, OriginStatus};
use serde::Serialize;

/// An origin, as one edge sees it.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct OriginView {
    pub origin: String,
    /// `closed`, `ramping-up`, `open` or `half-open`.
    pub breaker: String,
    /// Reason of the last change; `operator` if an operator has forced the state.
    pub reason: Option<String>,
    /// Whether it is healthy.
    pub up: bool,
    pub in_flight: u64,
    /// Requests to it, without retries.
    pub asked: u64,
    /// Retried requests.
    pub repeated: u64,
    /// Requests that its breaker rejected.
    pub refused: u64,
    /// Attempts per request.
    pub amplification: Option<f64>,
}

impl OriginView {
    fn from_status(origin: &OriginStatus) -> Self {
        let asked = origin.requests;
        let repeated = origin.retries + origin.replays;
        Self {
            origin: origin.name.clone(),
            breaker: origin.breaker.state.clone(),
            reason: origin.breaker.reason.clone(),
            up: origin.up,
            in_flight: origin.requests_in_flight,
            asked,
            repeated,
            refused: origin.breaker.refusals,
            amplification: (asked > 0).then(|| (asked + repeated) as f64 / asked as f64),
        }
    }
}

/// The origins of an edge, by name.
pub fn list_origins(edge: &EdgeStatus) -> Vec<OriginView> {
    let mut origins: Vec<_> = edge.origins.iter().map(OriginView::from_status).collect();
    origins.sort_by(|one, other| one.origin.cmp(&other.origin));
    origins
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::edge_status::{BreakerStatus, EdgeStatus, OriginStatus};

    use super::{OriginView, list_origins};

    #[test]
    fn counts_retries_as_amplification() {
        let named = |name: &str| OriginStatus { name: name.to_owned(), ..Default::default() };
        let breaker = BreakerStatus {
            state: "open".to_owned(),
            reason: Some("slow-share".to_owned()),
            refusals: 7,
            ..Default::default()
        };
        let failing =
            OriginStatus { breaker, requests: 100, retries: 15, replays: 5, ..named("a") };
        let idle = OriginStatus { up: true, ..named("b") };
        let got = list_origins(&EdgeStatus { origins: vec![idle, failing], ..Default::default() });
        let want = OriginView {
            origin: "a".to_owned(),
            breaker: "open".to_owned(),
            reason: Some("slow-share".to_owned()),
            up: false,
            in_flight: 0,
            asked: 100,
            repeated: 20,
            refused: 7,
            amplification: Some(1.2),
        };
        assert_eq!(got[0], want);
        assert_eq!((got[1].origin.as_str(), got[1].up), ("b", true));
        assert_eq!(got[1].amplification, None, "no request is no amplification of 0");
    }
}
