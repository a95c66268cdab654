//! Common tables of all roles: addresses, tokens, logging, [`traces`].

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::units::{Address, NodeName, SiteName};

pub mod traces;

/// `[peers]`: addresses of the nodes that this one connects to. Other tables only use names, so
/// that a test can cut a link by changing one address.
pub type Peers = BTreeMap<NodeName, Address>;

/// A bearer token that the node accepts for changes at its admin listener or API. There may be any
/// number.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct Token {
    /// The owner of the token, which is logged with every operation: 1 to 63 visible ASCII
    /// characters.
    /// Example: `"operator"`
    pub name: String,
    /// Its permissions.
    /// Example: `["operate"]`
    pub scopes: Vec<Scope>,
    /// Limits the token to the sites with these names, at control replicas and edges. Only the scopes
    /// `purge` and `config` can be limited.
    /// Default: all sites.
    /// Example: `["shop"]`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sites: Option<Vec<SiteName>>,
    /// The file with the token: one line of at least 16 visible characters.
    /// Example: `"token"`
    pub file: PathBuf,
}

/// Permissions of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// Read status, cached URLs, purges and configuration; with `require_read_token`, also metrics.
    Read,
    /// Purge cached responses.
    Purge,
    /// Publish and roll back releases, and seed.
    Publish,
    /// Write configuration, such as sites.
    Config,
    /// Drain regions, set faults and circuit breakers, remove edges. Includes `read`.
    Operate,
    /// Register as an edge.
    Edge,
}

impl Scope {
    /// Whether a token with `scopes` has this one.
    pub fn is_granted_by(self, scopes: &[Self]) -> bool {
        scopes.contains(&self) || (self == Self::Read && scopes.contains(&Self::Operate))
    }

    /// The scope's name in the configuration.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Purge => "purge",
            Self::Publish => "publish",
            Self::Config => "config",
            Self::Operate => "operate",
            Self::Edge => "edge",
        }
    }
}

/// The node's log, on standard error.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Log {
    /// The lowest level that is logged.
    pub level: Level,
}

impl Default for Log {
    fn default() -> Self {
        Self { level: Level::Info }
    }
}

/// Log levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// An operator must act.
    Error,
    /// A problem that the node has handled.
    Warn,
    /// Actions of operators, and important events.
    Info,
    /// The inputs of decisions.
    Debug,
}

/// Latitude and longitude in degrees, written `[50.03, 8.57]`.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct Location(pub f64, pub f64);

impl Location {
    /// Whether latitude and longitude are within range.
    pub fn is_valid(self) -> bool {
        (-90.0..=90.0).contains(&self.0) && (-180.0..=180.0).contains(&self.1)
    }
}

/// Parses `lat,lon`.
impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rule = "must be latitude,longitude in degrees, such as 50.03,8.57";
        let (latitude, longitude) = text.split_once(',').ok_or(rule)?;
        let degrees =
            |text: &str| text.trim().parse::<f64>().map_err(|error| format!("{rule}: {error}"));
        let location = Self(degrees(latitude)?, degrees(longitude)?);
        if location.is_valid() { Ok(location) } else { Err(rule.to_owned()) }
    }
}
