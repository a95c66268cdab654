//! The role of a node, stored as a second name in its certificate.
//!
//! The configuration has the addresses of nodes, but another node may come to listen there. So a
//! client verifies the role: an edge's certificate is not accepted for a control replica.

use std::str::FromStr;

use rustls::pki_types::ServerName;

/// The role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRole {
    /// A control replica.
    Control,
    /// An edge.
    Edge,
    /// A front door.
    Front,
    /// An origin.
    Origin,
}

impl NodeRole {
    /// All roles.
    pub const ALL: [Self; 4] = [Self::Control, Self::Edge, Self::Front, Self::Origin];

    /// The role's name on the command line.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Edge => "edge",
            Self::Front => "front",
            Self::Origin => "origin",
        }
    }

    /// The role's name in certificates. It cannot collide with a node name, since those have no
    /// dots.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Control => "control.meridian.internal",
            Self::Edge => "edge.meridian.internal",
            Self::Front => "front.meridian.internal",
            Self::Origin => "origin.meridian.internal",
        }
    }

    /// The name that a client expects in the certificate of a server.
    pub fn server_name(self) -> ServerName<'static> {
        ServerName::try_from(self.name()).expect("the name of a role is a host name")
    }

    /// The role of a node with these names in its certificate.
    pub fn from_names(names: &[String]) -> Option<Self> {
        Self::ALL.into_iter().find(|role| names.iter().any(|name| name == role.name()))
    }
}

impl FromStr for NodeRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let role = Self::ALL.into_iter().find(|role| role.as_str() == text);
        role.ok_or_else(|| "must be control, edge, front or origin".to_owned())
    }
}
