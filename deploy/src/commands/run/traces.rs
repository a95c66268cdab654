//! Starts tracing for a node, with the service name of its role.

use std::time::Duration;

use meridian_config::control::{Control, Front};
use meridian_config::edge::Edge;
use meridian_config::origin::Origin;
use meridian_config::role::Role;
use meridian_config::shared::traces::Traces;
use meridian_config::units::Region;
use meridian_control_client::traces;
use meridian_control_client::traces::settings::ProcessInfo;
use meridian_support::error::CommandError;

use crate::cli::VERSION;

/// How long an exiting process waits for the collector.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A role whose requests are traced.
pub(crate) trait TracedRole: Role {
    /// The default `service.name`.
    const SERVICE: &'static str;
    fn traces(&self) -> &Traces;
    fn region(&self) -> Option<&Region>;
}

macro_rules! recorded {
    ($role:ty, $service:literal, $region:expr) => {
        impl TracedRole for $role {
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

/// Starts exporting the traces of the node `name`, if a collector is configured.
pub(super) fn start_tracing<C: TracedRole>(config: &C, name: &str) -> Result<(), CommandError> {
    let region = config.region().map(Region::as_str);
    let process = ProcessInfo { service: C::SERVICE, node: Some(name), region, version: VERSION };
    match traces::start(config.traces(), &process) {
        // Not fatal: the environment variables may be meant for other programs.
        Err(error) if error.is_env_error() => {
            tracing::warn!(%error, "no traces are recorded");
            Ok(())
        }
        result => result
            .map_err(|source| CommandError::Node { node: name.to_owned(), source: source.into() }),
    }
}
