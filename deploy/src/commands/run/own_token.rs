//! Decides whether a node generates a token, and where it keeps it.

use std::io;
use std::path::PathBuf;

use meridian_config::control::{Control, Front};
use meridian_config::edge::Edge;
use meridian_config::origin::Origin;
use meridian_config::own_paths;
use meridian_config::shared::{Scope, Token};
use meridian_control_node::generated_token::ensure_token;
use meridian_support::local_authority::find_data_dir;

use crate::commands::run::state_dir::find_state_dir;

/// The configuration of a role that may generate a token.
pub(crate) trait OwnToken {
    /// Its tokens, if it needs a generated one among them.
    fn find_incomplete_tokens(&mut self) -> Option<&mut Vec<Token>>;
}

/// Commands never send an edge the token of its cluster, so it needs its own in any case.
impl OwnToken for Edge {
    fn find_incomplete_tokens(&mut self) -> Option<&mut Vec<Token>> {
        (!self.require_read_token).then_some(&mut self.token)
    }
}

impl OwnToken for Front {
    fn find_incomplete_tokens(&mut self) -> Option<&mut Vec<Token>> {
        (!self.require_read_token).then_some(&mut self.token)
    }
}

/// Replicas forward requests with their token, so they prefer one that all of them have.
impl OwnToken for Control {
    fn find_incomplete_tokens(&mut self) -> Option<&mut Vec<Token>> {
        (!self.require_read_token && !has_operator(&self.token)).then_some(&mut self.token)
    }
}

impl OwnToken for Origin {
    fn find_incomplete_tokens(&mut self) -> Option<&mut Vec<Token>> {
        (!has_operator(&self.token)).then_some(&mut self.token)
    }
}

fn has_operator(tokens: &[Token]) -> bool {
    tokens.iter().any(|token| token.scopes.contains(&Scope::Operate))
}

/// Adds the generated token for the listener at `port`. A node that cannot write it still serves
/// its visitors, and accepts only the configured tokens. Blocks.
pub(super) fn add_own_token(config: &mut impl OwnToken, port: u16) {
    let Some(tokens) = config.find_incomplete_tokens() else { return };
    match find_dir().inspect(|dir| own_paths::record(dir)).and_then(|dir| ensure_token(&dir, port))
    {
        Ok(token) => tokens.push(token),
        Err(error) => tracing::warn!(
            %error,
            "cannot write a token, so the admin API accepts only a [[token]]: \
             set STATE_DIRECTORY to a writable directory"
        ),
    }
}

fn find_dir() -> io::Result<PathBuf> {
    let dir = find_state_dir().or_else(|| Some(find_data_dir()?.join("meridian")));
    Ok(dir.ok_or_else(|| io::Error::other("this account has no home directory"))?.join("tokens"))
}
