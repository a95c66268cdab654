//! Bearer tokens (RFC 6750) with names and scopes.
//!
//! # Invariants
//! - Only the SHA-256 of a token is stored. A presented secret is compared with every token in
//!   constant time, so that timing reveals nothing about it.
//! - [`Tokens::authorize`] refuses a token that is limited to sites. An operation opts in with [`Tokens::grant`].
//! - Secrets never appear in logs or messages.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use meridian_config::shared::{Scope, Token};
use meridian_config::text::{TextError, read_text_file, trim_blank};
use meridian_config::units::SiteName;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// Size limit of a secret file, in bytes.
const MAX_FILE: u64 = 4_096;

/// Minimum length of a secret, in characters.
const MIN_SECRET: usize = 16;

/// The name of the token that a node generates.
pub const GENERATED: &str = "(generated)";

const SECRET_RULE: &str = "must contain one line, a secret of at least 16 visible characters";

/// The SHA-256 of a secret. No salt is needed, as secrets have at least 64 random bits, most 256.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    /// The fingerprint of `secret`.
    pub fn from_secret(secret: &str) -> Self {
        Self(Sha256::digest(secret.as_bytes()).into())
    }

    /// Whether `presented` has this fingerprint, in constant time.
    pub fn matches_secret(&self, presented: &str) -> bool {
        self.matches(&Self::from_secret(presented))
    }

    fn matches(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

/// The tokens that a listener accepts.
#[derive(Debug)]
pub struct Tokens(Vec<StoredToken>);

/// The accepted tokens, replaceable by a configuration reload.
#[derive(Debug)]
pub struct CurrentTokens(RwLock<Arc<Tokens>>);

impl CurrentTokens {
    pub fn new(tokens: Tokens) -> Self {
        Self(RwLock::new(Arc::new(tokens)))
    }

    /// Replaces all accepted tokens.
    pub fn replace(&self, tokens: Tokens) {
        *self.0.write() = Arc::new(tokens);
    }

    /// Like [`Tokens::authorize`].
    ///
    /// # Errors
    /// Why the request is not allowed.
    pub fn authorize(&self, headers: &HeaderMap, scope: Scope) -> Result<String, Denied> {
        let tokens = Arc::clone(&self.0.read());
        tokens.authorize(headers, scope).map(ToOwned::to_owned)
    }

    /// Like [`Tokens::grant`].
    ///
    /// # Errors
    /// Why the request is not allowed.
    pub fn grant(&self, headers: &HeaderMap, scope: Scope) -> Result<Grant, Denied> {
        self.0.read().grant(headers, scope).cloned()
    }

    /// Like [`Tokens::find_generated_file`].
    pub fn find_generated_file(&self) -> Option<PathBuf> {
        self.0.read().find_generated_file().map(Path::to_owned)
    }

    /// Like [`Tokens::find_site_token`].
    pub fn find_site_token(&self, headers: &HeaderMap) -> Option<Grant> {
        self.0.read().find_site_token(headers).cloned()
    }
}

/// An accepted token, and the sites that it may act on.
#[derive(Debug, Clone)]
pub struct Grant {
    /// The token's name.
    pub name: String,
    /// `None`: all sites.
    pub sites: Option<Arc<[SiteName]>>,
}

impl Grant {
    /// Checks that the token may act on `site`. Pass `None` for an operation that is not confined
    /// to one site.
    ///
    /// # Errors
    /// If the token is limited to other sites.
    pub fn check_site(&self, site: Option<&str>) -> Result<(), Denied> {
        match &self.sites {
            Some(sites) if sites.iter().all(|name| Some(name.as_str()) != site) => {
                Err(self.deny("this request affects more than that"))
            }
            _ => Ok(()),
        }
    }

    /// The error for an operation that goes beyond the token's sites.
    pub fn deny(&self, why: &str) -> Denied {
        let sites = self.sites.as_deref().unwrap_or_default().iter().map(ToString::to_string);
        Denied::OtherSite { name: self.name.clone(), sites: sites.collect(), why: why.to_owned() }
    }
}

#[derive(Debug)]
struct StoredToken {
    grant: Grant,
    scopes: Vec<Scope>,
    fingerprint: Fingerprint,
    file: PathBuf,
}

/// Why the file of a token cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("token {name}: {}: {why}", file.display())]
pub struct TokenError {
    /// The token's name.
    pub name: String,
    /// The file with the token's secret.
    pub file: PathBuf,
    /// The error, without the secret.
    pub why: String,
}

/// Why a request is not allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The request has no bearer token.
    #[error("an Authorization: Bearer header with a token is required")]
    NoToken,
    /// The presented secret matches no token.
    #[error("unknown secret")]
    UnknownToken,
    /// The token lacks the required scope.
    #[error("the token {name:?} lacks the scope {:?}", scope.as_str())]
    MissingScope {
        /// The token's name.
        name: String,
        /// The required scope.
        scope: Scope,
    },
    /// The request affects sites outside the token's list.
    #[error("the token {name:?} is limited to sites = {sites:?}: {why}")]
    OtherSite {
        /// The token's name.
        name: String,
        /// The token's sites.
        sites: Vec<String>,
        /// Which part of the request exceeds those sites.
        why: String,
    },
}

impl Tokens {
    /// Reads the secret files of `tokens`. Blocks.
    ///
    /// # Errors
    /// If a file has no valid secret, or a site-limited token shares its secret with another token,
    /// which would lift the limit.
    pub fn read(tokens: &[Token]) -> Result<Self, TokenError> {
        Self::read_files(tokens, |token| token.grant.sites.is_none())
    }

    /// Like [`Self::read`], but each token needs its own secret, so that logs can name who changed
    /// something.
    ///
    /// # Errors
    /// If a file has no valid secret, or the same secret as another token.
    pub fn read_distinct(tokens: &[Token]) -> Result<Self, TokenError> {
        Self::read_files(tokens, |_| false)
    }

    fn read_files(
        tokens: &[Token],
        may_share: fn(&StoredToken) -> bool,
    ) -> Result<Self, TokenError> {
        let mut all: Vec<StoredToken> = Vec::new();
        for token in tokens {
            let secret = read_secret(&token.file).map_err(|why| token_error(token, why))?;
            let grant =
                Grant { name: token.name.clone(), sites: token.sites.as_deref().map(Arc::from) };
            let stored = StoredToken {
                grant,
                scopes: token.scopes.clone(),
                fingerprint: Fingerprint::from_secret(&secret),
                file: token.file.clone(),
            };
            let same = all.iter().find(|other| other.fingerprint == stored.fingerprint);
            if let Some(other) = same.filter(|other| !may_share(other) || !may_share(&stored)) {
                let why = format!("has the same secret as token {}", other.grant.name);
                return Err(token_error(token, why));
            }
            all.push(stored);
        }
        Ok(Self(all))
    }

    /// The name of the token in `headers`, if it has `scope` for all sites. If several tokens share a secret, one
    /// with the scope suffices.
    ///
    /// # Errors
    /// Why the request is not allowed.
    pub fn authorize(&self, headers: &HeaderMap, scope: Scope) -> Result<&str, Denied> {
        let grant = self.grant(headers, scope)?;
        grant.check_site(None)?;
        Ok(&grant.name)
    }

    /// The file of the token that this node has generated, if there is one.
    pub fn find_generated_file(&self) -> Option<&Path> {
        self.0.iter().find(|token| token.grant.name == GENERATED).map(|token| &*token.file)
    }

    /// The token in `headers`, if it is limited to sites.
    pub fn find_site_token(&self, headers: &HeaderMap) -> Option<&Grant> {
        let presented = Fingerprint::from_secret(parse_bearer(headers).ok()?);
        let limited = self.0.iter().filter(|token| token.grant.sites.is_some());
        // `fold` instead of `find`, so that timing does not reveal which token matched.
        limited.fold(None, |found, token| {
            token.fingerprint.matches(&presented).then_some(&token.grant).or(found)
        })
    }

    /// Like [`Self::authorize`], but also accepts a site-limited token. The caller enforces that
    /// limit.
    ///
    /// # Errors
    /// Why the request is not allowed.
    pub fn grant(&self, headers: &HeaderMap, scope: Scope) -> Result<&Grant, Denied> {
        let presented = Fingerprint::from_secret(parse_bearer(headers)?);
        let mut allowed = None;
        let mut stored = None;
        for token in &self.0 {
            if token.fingerprint.matches(&presented) {
                stored = Some(token); // no early exit, so that timing does not reveal the match
                allowed = allowed.or(scope.is_granted_by(&token.scopes).then_some(token));
            }
        }
        match (allowed, stored) {
            (Some(token), _) => Ok(&token.grant),
            (None, Some(token)) => {
                Err(Denied::MissingScope { name: token.grant.name.clone(), scope })
            }
            (None, None) => Err(Denied::UnknownToken),
        }
    }
}

fn token_error(token: &Token, why: String) -> TokenError {
    TokenError { name: token.name.clone(), file: token.file.clone(), why }
}

/// The secret in `Authorization: Bearer` (RFC 6750 §2.1); the scheme is case-insensitive (RFC 9110
/// §11.1).
///
/// # Errors
/// If there is none.
pub fn parse_bearer(headers: &HeaderMap) -> Result<&str, Denied> {
    headers
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok())
        .and_then(|value| value.split_once(' '))
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
        .map(|(_, secret)| secret.trim_matches(' '))
        .filter(|secret| !secret.is_empty())
        .ok_or(Denied::NoToken)
}

/// The value of `Authorization` for `secret`, if it is a valid header value.
pub fn format_bearer(secret: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(format!("Bearer {secret}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Reads the secret in `file`: one line, without the white space around it. Blocks.
///
/// # Errors
/// What is wrong with the file, without the secret.
pub fn read_secret(file: &Path) -> Result<String, String> {
    parse_secret(&read_secret_text(file)?)
}

/// Reads the node secrets in `file`, one per line. Blocks.
///
/// # Errors
/// What is wrong with the file, without the secrets.
pub fn read_node_secrets(file: &Path) -> Result<NodeSecrets, String> {
    let text = read_secret_text(file)?;
    let lines = text.lines().filter(|line| !trim_blank(line).is_empty());
    let rule = "each line must be a secret of at least 16 visible characters";
    let secrets: Vec<String> =
        lines.map(|line| parse_secret(line).ok()).collect::<Option<_>>().ok_or(rule)?;
    let first = secrets.first().ok_or(rule)?;
    let mut header = HeaderValue::from_str(first).map_err(|error| error.to_string())?;
    header.set_sensitive(true);
    let hash = |secret: &String| Fingerprint::from_secret(secret).0;
    Ok(NodeSecrets { header, digest: hash(first), digests: secrets.iter().map(hash).collect() })
}

fn read_secret_text(file: &Path) -> Result<String, String> {
    read_text_file(file, MAX_FILE).map_err(|error| match error {
        TextError::TooLong { .. } => SECRET_RULE.to_owned(),
        error => error.to_string(),
    })
}

fn parse_secret(text: &str) -> Result<String, String> {
    let secret = trim_blank(text);
    if !secret.bytes().all(|byte| byte.is_ascii_graphic()) || secret.len() < MIN_SECRET {
        return Err(SECRET_RULE.to_owned());
    }
    Ok(secret.to_owned())
}

/// What edges and front doors present to edges. The first secret is sent and all are accepted, so
/// that it can be rotated one node at a time.
pub struct NodeSecrets {
    /// The first secret.
    pub header: HeaderValue,
    /// Its SHA-256, the key for what this node signs.
    pub digest: [u8; 32],
    /// The SHA-256 of each secret, to verify what others have signed.
    pub digests: Vec<[u8; 32]>,
}

impl fmt::Debug for NodeSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeSecrets").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderValue};
    use meridian_config::shared::{Scope, Token};
    use tempfile::TempDir;

    use super::{Denied, Tokens, read_secret};

    fn token(folder: &TempDir, name: &str, text: &str, scope: Scope) -> Token {
        let file = folder.path().join(name);
        std::fs::write(&file, text).unwrap();
        Token { name: name.to_owned(), scopes: vec![scope], sites: None, file }
    }

    #[test]
    fn secret_files_hold_one_visible_line() {
        let folder = TempDir::new().unwrap();
        let longest = "x".repeat(4_096);
        let secret = Some("0123456789abcdef");
        let rows = [
            ("0123456789abcdef", secret),
            ("0123456789abcdef\n", secret),
            ("0123456789abcdef\r\n", secret),
            ("0123456789abcdef\n\n", secret),
            ("\u{feff}0123456789abcdef\r\n", secret), // from an editor on Windows
            (longest.as_str(), Some(longest.as_str())),
            (&format!("{longest}x"), None),
            ("", None),
            ("\n", None),
            ("0123456789abcde\n", None),
            ("0123456789 abcdef", None),
            (" 0123456789abcdef\u{a0} \r\n", secret), // from a web page, or `echo` on Windows
            ("0123456789abcdef\nsecond line\n", None),
            ("0123456789abcd\u{e9}\u{e9}", None),
        ];
        for (text, want) in rows {
            let file = token(&folder, "a", text, Scope::Edge).file;
            let got = read_secret(&file);
            assert_eq!(got.as_deref().ok(), want, "{text:?}");
            let Err(why) = got else { continue };
            assert_eq!(why, "must contain one line, a secret of at least 16 visible characters");
        }
    }

    #[test]
    fn requires_a_known_secret_with_the_scope() {
        let folder = TempDir::new().unwrap();
        let tokens = Tokens::read(&[
            token(&folder, "ci", "0123456789abcdef\n", Scope::Purge),
            token(&folder, "anna", "fedcba9876543210\r\n", Scope::Operate),
            token(&folder, "bob", "ffffffffffffffff", Scope::Operate),
            token(&folder, "bob-ci", "ffffffffffffffff", Scope::Purge),
        ]);
        let tokens = tokens.unwrap();
        let missing =
            |name: &str| Err(Denied::MissingScope { name: name.to_owned(), scope: Scope::Operate });
        let rows = [
            (None, Err(Denied::NoToken)),
            (Some(""), Err(Denied::NoToken)),
            (Some("Bearer"), Err(Denied::NoToken)),
            (Some("Bearer "), Err(Denied::NoToken)),
            (Some("Bearer \u{e9}"), Err(Denied::NoToken)),
            (Some("Basic fedcba9876543210"), Err(Denied::NoToken)),
            (Some("Bearer fedcba9876543210"), Ok("anna")),
            (Some("bearer  fedcba9876543210"), Ok("anna")),
            (Some("Bearer fedcba987654321"), Err(Denied::UnknownToken)),
            (Some("Bearer fedcba98765432100"), Err(Denied::UnknownToken)),
            (Some("Bearer 0123456789abcdef"), missing("ci")),
            (Some("Bearer ffffffffffffffff"), Ok("bob")),
        ];
        for (field, want) in rows {
            let mut headers = HeaderMap::new();
            if let Some(field) = field {
                let value = HeaderValue::from_bytes(field.as_bytes()).unwrap();
                headers.insert("authorization", value);
            }
            assert_eq!(tokens.authorize(&headers, Scope::Operate), want, "{field:?}");
        }
    }

    #[test]
    fn refuses_shared_secrets_where_tokens_must_differ() {
        let folder = TempDir::new().unwrap();
        let secret = "0123456789abcdef";
        let twice =
            [token(&folder, "a", secret, Scope::Edge), token(&folder, "b", secret, Scope::Operate)];
        let error = Tokens::read_distinct(&twice).unwrap_err().to_string();
        assert!(error.starts_with("token b: "), "{error}");
        assert!(error.ends_with("has the same secret as token a"), "{error}");
        assert!(Tokens::read_distinct(&twice[..1]).is_ok());
        assert!(Tokens::read(&twice).is_ok());
        let [all, one] = twice;
        let one = Token { sites: Some(vec!["shop".parse().unwrap()]), ..one };
        assert!(Tokens::read(&[all, one]).is_err());
    }
}
