//! The metrics of a front door. Labels never come from client requests.

use http::HeaderMap;
use meridian_control_node::metrics::{CertificateGauge, render_metrics};
use meridian_control_node::response::Answer;
use meridian_control_node::traces;
use meridian_control_wire::problem::ErrorCode;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RegionLabel {
    region: String,
}

type Counted<L> = Family<L, Counter>;
type Gauged<L> = Family<L, Gauge>;

/// Outcomes of a request to a front door.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Sent to an edge.
    Redirected,
    /// Invalid request.
    Refused,
    /// No edge can take it.
    NoEdge,
}

impl Outcome {
    const ALL: [Self; 3] = [Self::Redirected, Self::Refused, Self::NoEdge];

    /// The token in metrics.
    const fn token(self) -> &'static str {
        match self {
            Self::Redirected => "redirected",
            Self::Refused => "refused",
            Self::NoEdge => "no_edge",
        }
    }
}

/// How a request ended at the address that browsers stay on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SiteOutcome {
    /// An edge answered it.
    Passed,
    /// The request makes no sense here, or a limit is reached.
    Refused,
    /// No edge can take it.
    NoEdge,
    /// The edges that were asked did not answer.
    Failed,
}

impl SiteOutcome {
    const ALL: [Self; 4] = [Self::Passed, Self::Refused, Self::NoEdge, Self::Failed];

    /// Of a request that is answered with this error.
    pub(crate) const fn of(error: ErrorCode) -> Self {
        match error {
            ErrorCode::NoEdge => Self::NoEdge,
            ErrorCode::UpstreamUnreachable
            | ErrorCode::UpstreamBadAnswer
            | ErrorCode::UpstreamTimeout => Self::Failed,
            _ => Self::Refused,
        }
    }

    /// The word in metrics.
    const fn token(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Refused => "refused",
            Self::NoEdge => "no_edge",
            Self::Failed => "failed",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabel {
    outcome: &'static str,
}

/// Metrics of a front door.
#[derive(Debug)]
pub(crate) struct FrontMetrics {
    registry: Registry,
    requests: Counted<OutcomeLabel>,
    redirects: Counted<RegionLabel>,
    at_site: Counted<OutcomeLabel>,
    /// Requests that were passed on to another edge after one did not answer.
    pub(crate) site_retries: Counter,
    usable: Gauged<RegionLabel>,
    /// Successful polls.
    pub(crate) polls: Counter,
    /// Failed polls.
    pub(crate) poll_failures: Counter,
    /// DNS queries.
    pub(crate) names: Counter,
    /// DNS queries without an edge.
    pub(crate) names_lost: Counter,
    view_age: Gauge<f64, std::sync::atomic::AtomicU64>,
    pub(crate) own_certificate: CertificateGauge,
}

impl FrontMetrics {
    /// All metrics, at zero.
    pub(crate) fn new() -> Self {
        let mut all = Self {
            registry: Registry::with_prefix("front"),
            requests: Family::default(),
            redirects: Family::default(),
            at_site: Family::default(),
            site_retries: Counter::default(),
            usable: Family::default(),
            polls: Counter::default(),
            poll_failures: Counter::default(),
            names: Counter::default(),
            names_lost: Counter::default(),
            view_age: Gauge::default(),
            own_certificate: CertificateGauge::default(),
        };
        let registry = &mut all.registry;
        let help = "Requests by outcome. A rise of `no_edge`: every edge is dead or drained";
        registry.register("requests", help, all.requests.clone());
        let help = "Clients sent to a region. A shift: another region is down or drained";
        registry.register("redirects", help, all.redirects.clone());
        let help = "Requests proxied at `site`, by outcome. A rise of `failed`: edges die";
        registry.register("site_requests", help, all.at_site.clone());
        let help = "Requests sent to another edge after one did not answer. A rise: edges die";
        registry.register("site_retries", help, all.site_retries.clone());
        let help = "1 if a region accepts clients. 0: it is down or drained";
        registry.register("region_usable", help, all.usable.clone());
        let help = "Successful polls of the control plane for the list of edges";
        registry.register("polls", help, all.polls.clone());
        let help = "Polls that no replica answered. A rise: the control plane is unreachable; this \
                    front door continues with the last known edges";
        registry.register("poll_failures", help, all.poll_failures.clone());
        let help = "DNS queries. A rise without more clients: a possible reflection attack";
        registry.register("dns_queries", help, all.names.clone());
        let help = "Queries that led to no edge. A rise: every edge is dead or drained";
        registry.register("dns_failures", help, all.names_lost.clone());
        let help = "Age of the list of edges at this front door. A rise: see poll_failures";
        registry.register("view_age_seconds", help, all.view_age.clone());
        all.own_certificate.register(registry);
        traces::register(registry);
        for outcome in Outcome::ALL {
            drop(all.requests.get_or_create(&OutcomeLabel { outcome: outcome.token() }));
        }
        for outcome in SiteOutcome::ALL {
            drop(all.at_site.get_or_create(&OutcomeLabel { outcome: outcome.token() }));
        }
        all
    }

    /// Counts a request at the address that browsers stay on.
    pub(crate) fn count_at_site(&self, outcome: SiteOutcome) {
        self.at_site.get_or_create(&OutcomeLabel { outcome: outcome.token() }).inc();
    }

    /// Counts a request.
    pub(crate) fn count(&self, outcome: Outcome) {
        self.requests.get_or_create(&OutcomeLabel { outcome: outcome.token() }).inc();
    }

    /// Counts a client sent to `region`.
    pub(crate) fn sent_to(&self, region: &str) {
        self.redirects.get_or_create(&RegionLabel { region: region.to_owned() }).inc();
    }

    /// Updates the current regions and which of them take clients; `known` are the previous ones.
    pub(crate) fn observe<'r>(
        &self,
        known: impl Iterator<Item = &'r str>,
        now: impl Iterator<Item = (&'r str, bool)>,
    ) {
        for region in known {
            self.usable.remove(&RegionLabel { region: region.to_owned() });
        }
        for (region, usable) in now {
            let label = RegionLabel { region: region.to_owned() };
            self.usable.get_or_create(&label).set(i64::from(usable));
            drop(self.redirects.get_or_create(&label));
        }
    }

    /// All metrics, in the format that `request` asks for; `age_seconds` is the age of the view, if there is one.
    pub(crate) fn text(&self, age_seconds: Option<f64>, request: &HeaderMap) -> Answer {
        self.view_age.set(age_seconds.unwrap_or(f64::INFINITY));
        render_metrics(&self.registry, request)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use http_body_util::BodyExt;

    use super::FrontMetrics;

    #[tokio::test]
    async fn exports_everything_from_zero() {
        let body = FrontMetrics::new().text(None, &HeaderMap::new()).into_body();
        let text = String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap();
        for line in [r#"front_requests_total{outcome="no_edge"} 0"#, "front_poll_failures_total 0"]
        {
            assert!(text.lines().any(|have| have == line), "{line} in {text}");
        }
    }
}
