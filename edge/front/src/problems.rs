//! Lists the problems of a front door, for `GET /v1/status`.

use std::time::Duration;

use meridian_control_node::sys;
use meridian_control_wire::node_problem::{FrontStatus, Problems};

use crate::proxy::Proxy;
use crate::state::FrontState;

/// Time allowed for switching to another replica, in addition to the poll interval.
const RECONNECT_TIME: Duration = Duration::from_secs(3);

pub(crate) fn build_status(front: &FrontState, site: Option<&Proxy>) -> FrontStatus {
    let mut problems = Problems::default();
    let view = front.view.load();
    let max_age = RECONNECT_TIME + front.config.poll.get() * 2;
    if view.updated_at.is_none_or(|time| sys::now().saturating_duration_since(time) > max_age) {
        let message = "no control replica answers: it uses the last known edges";
        problems.add("control_unreachable", "", message);
    }
    if !view.map.is_usable() {
        problems.add("no_edge", "", "it has no edge for clients");
    }
    for edge in &front.health.lock().refusing {
        problems.add("edge_unreachable", edge.as_str(), "it refuses connections");
    }
    for edge in site.map(Proxy::list_hung_edges).unwrap_or_default() {
        problems.add("edge_unreachable", edge.as_str(), "it does not answer probes");
    }
    for (code, message) in front.reloads.get().into_iter().flat_map(|reloads| reloads.problems()) {
        problems.add(code, "", message);
    }
    let now = sys::wall();
    problems.check_node_certificate(front.identity.expires_at(), now);
    let certificates = front.tls.iter().flat_map(|(tls, _)| tls.certs.list_problems(now));
    certificates.for_each(|(code, subject, message)| problems.add(code, &subject, message));
    FrontStatus { name: front.config.name.to_string(), problems: problems.into_list() }
}
