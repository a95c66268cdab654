//! The token with which the edge registers: `control.token_file`. It is read again at each reload,
//! and after the control plane has rejected it.

use std::path::{Path, PathBuf};

use http::HeaderValue;
use meridian_control_node::tokens::read_secret;
use meridian_control_wire::secret::Secret;
use meridian_edge_base::error::RunError;
use parking_lot::Mutex;

use crate::control_plane::replica_connection::bearer_header;

/// A valid token and its file.
#[derive(Clone)]
pub(crate) struct Token {
    path: PathBuf,
    bearer: HeaderValue,
}

impl Token {
    /// Reads the only line of a token file. Blocks.
    ///
    /// # Errors
    /// If the file cannot be read, or its content is not a valid secret.
    pub(crate) fn read(path: &Path) -> Result<Self, RunError> {
        let invalid = |reason: String| RunError::Token { path: path.to_owned(), reason };
        let secret = read_secret(path).and_then(Secret::new).map_err(&invalid)?;
        let bearer = bearer_header(&secret).map_err(|error| invalid(error.to_string()))?;
        Ok(Self { path: path.to_owned(), bearer })
    }
}

/// The current token.
pub(crate) struct TokenFile(Mutex<Token>);

impl TokenFile {
    pub(crate) fn new(token: Token) -> Self {
        Self(Mutex::new(token))
    }

    /// The value of `Authorization`.
    pub(crate) fn bearer(&self) -> HeaderValue {
        self.0.lock().bearer.clone()
    }

    pub(crate) fn replace(&self, token: Token) {
        let mut current = self.0.lock();
        if current.bearer != token.bearer {
            tracing::info!(target: "event", "control.token_file has a new token");
        }
        *current = token;
    }

    /// Reads the file again; keeps the token if that fails. Blocks.
    pub(crate) fn reread(&self) {
        let path = self.0.lock().path.clone();
        match Token::read(&path) {
            Ok(token) if self.0.lock().path == path => self.replace(token),
            Ok(_) => {} // a reload has named another file meanwhile
            Err(error) => tracing::debug!(%error, "cannot read control.token_file again"),
        }
    }
}
