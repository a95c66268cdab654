//! The tokens that a command has, and which of them an edge gets.
//!
//! # Invariants
//! - An edge never gets the token for the replicas. Edges face the internet and report their own
//!   addresses, so a compromised one could take over the cluster with it.

use std::env;
use std::path::Path;

use meridian_config::shared::{Scope, Token};
use meridian_control_node::tokens::read_secret;

/// The environment variable with the token for `--control`.
const TOKEN_VARIABLE: &str = "MERIDIAN_TOKEN";

/// The environment variable with a token of scope `read`.
const READ_TOKEN_VARIABLE: &str = "MERIDIAN_READ_TOKEN";

/// The environment variable with the token for the admin listeners of edges and front doors.
pub const ADMIN_TOKEN_VARIABLE: &str = "MERIDIAN_ADMIN_TOKEN";

#[derive(Debug)]
pub struct Tokens {
    /// Controls the cluster.
    control: Option<String>,
    admin: Option<String>,
    read: Option<String>,
}

impl Tokens {
    pub(crate) fn from_env() -> Self {
        let read_variable = |name| env::var(name).ok().filter(|token| !token.is_empty());
        Self {
            control: read_variable(TOKEN_VARIABLE),
            admin: read_variable(ADMIN_TOKEN_VARIABLE),
            read: read_variable(READ_TOKEN_VARIABLE),
        }
    }

    /// The tokens of the cluster whose operator's token is in `file`. `meridian init` and
    /// `deploy/prepare` put the others next to it. The edges of `up` generate their own.
    pub fn from_file(file: &Path) -> Self {
        let read_sibling = |name| read_secret(&file.with_file_name(name)).ok();
        let variables = Self::from_env();
        Self {
            control: read_secret(file).ok(),
            admin: read_sibling("admin-token").or(variables.admin),
            read: variables.read.or_else(|| read_sibling("read-token")),
        }
    }

    /// The tokens for an edge that the user has named. If it `is_standalone`, there is no cluster,
    /// and `MERIDIAN_TOKEN` is the edge's own token.
    pub fn for_named_edge(is_standalone: bool) -> Self {
        let Self { control, admin, read } = Self::from_env();
        if is_standalone {
            return Self { control: None, admin: admin.or(control), read };
        }
        Self { control, admin, read }
    }

    /// Whether there is a token that may change the cluster.
    pub(crate) fn has_control_token(&self) -> bool {
        self.control.is_some()
    }

    /// The token for replicas and origins.
    pub fn select_for_replica(&self) -> Option<String> {
        self.control.clone().or_else(|| self.read.clone())
    }

    /// The token for a request to an edge that needs `scope`.
    pub fn select_for_edge(&self, scope: Scope) -> Option<String> {
        let read = self.read.as_ref().filter(|_| scope == Scope::Read);
        let mut tokens = read.into_iter().chain(&self.admin);
        tokens.find(|token| self.control.as_ref() != Some(*token)).cloned()
    }
}

/// A token for `scope` among those that a node's file lists, if this user can read it. The node
/// knows it already.
pub fn read_accepted_token(accepted: &[Token], scope: Scope) -> Option<String> {
    let mut tokens =
        Vec::from_iter(accepted.iter().filter(|token| scope.is_granted_by(&token.scopes)));
    tokens.sort_by_key(|token| token.sites.is_some()); // most requests refuse a token for some sites
    tokens.iter().find_map(|token| read_secret(&token.file).ok())
}
