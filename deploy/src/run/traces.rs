//! What a node of each role is called in its traces.

use std::time::Duration;

use meridian_config::control::{Control, Front};
use meridian_config::edge::Edge;
use meridian_config::origin::Origin;
use meridian_config::role::Role;
use meridian_config::shared::traces::Traces;
use meridian_config::units::Region;
use meridian_control_node::traces;
use meridian_control_node::traces::settings::ProcessInfo;

use crate::cli::VERSION;
use crate::error::CommandError;

/// How long the end of a process may wait for the collector.
pub(crate) const LAST: Duration = Duration::from_secs(2);

/// A role whose requests are recorded.
pub(crate) trait Recorded: Role {
    /// `service.name`, unless something else is configured.
    const SERVICE: &'static str;
    fn traces(&self) -> &Traces;
    fn region(&self) -> Option<&Region>;
}

macro_rules! recorded {
    ($role:ty, $service:literal, $region:expr) => {
        impl Recorded for $role {
            const SERVICE: &'static str = $service;
            fn traces(&self) -> &Traces {
                &self.telemetry
            }
            fn region(&self) -> Option<&Region> {
                let region: fn(&Self) -> Option<&Region> = $region;
                region(self)
            }
        }
    };
}

recorded!(Edge, "meridian-edge", |edge| Some(&edge.region));
recorded!(Origin, "meridian-origin", |origin| Some(&origin.region));
recorded!(Control, "meridian-control", |control| Some(&control.region));
recorded!(Front, "meridian-front", |_| None);

/// Begins to record what the node `name` does, if it has a collector.
pub(super) fn start<C: Recorded>(config: &C, name: &str) -> Result<(), CommandError> {
    let region = config.region().map(Region::as_str);
    let process = ProcessInfo { service: C::SERVICE, node: Some(name), region, version: VERSION };
    match traces::start(config.traces(), &process) {
        // The variables may be meant for other programs.
        Err(error) if error.is_env_error() => {
            tracing::warn!(%error, "no traces are recorded");
            Ok(())
        }
        started => started
            .map_err(|source| CommandError::Node { node: name.to_owned(), source: source.into() }),
    }
}
