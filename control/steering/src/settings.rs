//! The steering settings that a reload replaces, at replicas and front doors.

use std::num::NonZeroU32;

use meridian_config::control::{Control, Front};
use meridian_config::units::Region;
use meridian_control_node::error::NodeError;

use crate::client_location::{ClientLocation, PrefixMap, locate_label};
use crate::nearest_edge::EdgeMap;

/// The reloadable steering settings.
#[derive(Debug)]
pub struct SteeringSettings {
    /// The locations of networks.
    pub prefixes: PrefixMap,
    /// An edge with this many active requests is full.
    pub full_at: Option<NonZeroU32>,
    /// Whether to trust the location in a client's `Meridian-From` header.
    pub trust_from: bool,
    /// The region of clients with an unknown location.
    pub default_from: Option<Region>,
}

impl SteeringSettings {
    /// Loads the settings of a replica. Blocks.
    ///
    /// # Errors
    /// If a prefix or a file is unusable.
    pub fn for_replica(config: &Control) -> Result<Self, NodeError> {
        let prefixes = PrefixMap::read(&config.prefix, &config.steering)?;
        let full_at = config.steering.full_at;
        Ok(Self { prefixes, full_at, trust_from: false, default_from: None })
    }

    /// Loads the settings of a front door. Blocks.
    ///
    /// # Errors
    /// As for [`Self::for_replica`].
    pub fn for_front(config: &Front) -> Result<Self, NodeError> {
        Ok(Self {
            prefixes: PrefixMap::read(&config.prefix, &config.steering)?,
            full_at: config.steering.full_at,
            trust_from: config.trust_from,
            default_from: config.default_from.clone(),
        })
    }

    /// Where clients with an unknown location count as being.
    pub fn locate_default(&self, map: &EdgeMap) -> Option<ClientLocation> {
        let configured = self.default_from.as_ref();
        configured
            .and_then(|label| locate_label(label, |region| map.locate(region)))
            .or_else(|| map.first_location())
    }
}
