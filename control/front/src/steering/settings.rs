//! What a changed configuration replaces of steering, at replicas and front doors.

use std::num::NonZeroU32;

use meridian_config::control::{Control, Front};
use meridian_config::units::Region;

use crate::error::NodeError;
use crate::steering::client_location::Prefixes;

/// See the module.
#[derive(Debug)]
pub struct SteeringSettings {
    /// The locations of networks.
    pub prefixes: Prefixes,
    /// An edge with this many active requests is full.
    pub full_at: Option<NonZeroU32>,
    /// Whether the header field of a client says where it is.
    pub trust_from: bool,
    /// The region of clients with an unknown location.
    pub default_from: Option<Region>,
}

impl SteeringSettings {
    /// Blocks.
    ///
    /// # Errors
    /// If a prefix or a file is unusable.
    pub fn of_replica(config: &Control) -> Result<Self, NodeError> {
        let prefixes = Prefixes::read(&config.prefix, &config.steering)?;
        let full_at = config.steering.full_at;
        Ok(Self { prefixes, full_at, trust_from: false, default_from: None })
    }

    /// Blocks.
    ///
    /// # Errors
    /// As for [`Self::of_replica`].
    pub fn of_front(config: &Front) -> Result<Self, NodeError> {
        Ok(Self {
            prefixes: Prefixes::read(&config.prefix, &config.steering)?,
            full_at: config.steering.full_at,
            trust_from: config.trust_from,
            default_from: config.default_from.clone(),
        })
    }
}
