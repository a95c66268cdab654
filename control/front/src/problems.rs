//! What is wrong from the point of view of a front door, for `GET /v1/status`.

use std::time::Duration;

use meridian_control_node::sys;
use meridian_control_wire::node_problem::{FrontStatus, Problems};

use crate::door::Door;
use crate::site::Site;

/// A move to another replica takes less, in addition to the poll interval.
const RECONNECT_TIME: Duration = Duration::from_secs(3);

pub(crate) fn build_status(door: &Door, site: Option<&Site>) -> FrontStatus {
    let (mut problems, view) = (Problems::default(), door.view.load());
    let max_age = RECONNECT_TIME + door.config.poll.get() * 2;
    if view.received.is_none_or(|time| sys::now().saturating_duration_since(time) > max_age) {
        let message = "no control replica answers: it uses the last known edges";
        problems.add("control_unreachable", "", message);
    }
    if !view.map.is_usable() {
        problems.add("no_edge", "", "it has no edge for clients");
    }
    for edge in &door.doubts.lock().refusing {
        problems.add("edge_unreachable", edge.as_str(), "it refuses connections");
    }
    for edge in site.map(Site::list_hung_edges).unwrap_or_default() {
        problems.add("edge_unreachable", edge.as_str(), "it does not answer probes");
    }
    for (code, message) in door.reloads.get().into_iter().flat_map(|reloads| reloads.problems()) {
        problems.add(code, "", message);
    }
    let now = sys::wall();
    problems.check_node_certificate(door.identity.expires(), now);
    let certificates = door.tls.iter().flat_map(|(tls, _)| tls.shown.list_problems(now));
    certificates.for_each(|(code, subject, message)| problems.add(code, &subject, message));
    FrontStatus { name: door.config.name.to_string(), problems: problems.into_list() }
}
