//! Basic auth (RFC 7617): parses a client's credentials and finds the hash to verify them against.
//!
//! - [`hash`] verifies and creates password hashes, which takes milliseconds on purpose
//! - [`credential_cache`] caches verified credentials, so that a client's next request is cheap
//! - [`attempts`] counts wrong passwords by client
//!
//! # Invariants
//! - Rejecting an unknown user takes as long as rejecting a known one.
//! - No `Debug` output here contains a password or a hash.

pub mod attempts;
pub mod credential_cache;
pub mod hash;

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use meridian_config::site_rule::basic_auth::BasicAuth as Config;

/// Max password length in bytes. Some hashes take time quadratic in the length.
const MAX_PASSWORD_LEN: usize = 512;

/// Base64 with optional padding, which some clients omit.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The user name and password that a client sends.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub user: String,
    /// The password, in UTF-8 or whichever encoding the client uses.
    pub password: Vec<u8>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// Parses an `Authorization` value. `None` if it has no valid Basic credentials.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let (scheme, text) = value.split_at_checked(6)?;
        if !scheme.eq_ignore_ascii_case(b"basic ") {
            return None;
        }
        let text = BASE64.decode(text.trim_ascii()).ok()?;
        let colon = text.iter().position(|byte| *byte == b':')?;
        let (user, password) = text.split_at_checked(colon)?;
        let password =
            password.get(1..).filter(|password| password.len() <= MAX_PASSWORD_LEN)?.to_vec();
        Some(Self { user: String::from_utf8(user.to_vec()).ok()?, password })
    }
}

/// The users of a rule, and the hashes of their passwords.
pub struct BasicAuthUsers {
    /// The `WWW-Authenticate` value for rejections.
    pub challenge: String,
    hashes: BTreeMap<Box<str>, Arc<str>>,
    /// Derived from all hashes, so clients cannot predict it.
    salt: u64,
}

impl fmt::Debug for BasicAuthUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} users", self.hashes.len())
    }
}

impl BasicAuthUsers {
    /// Compiles a validated config. `None` cancels the basic auth of earlier rules.
    pub fn new(config: &Config) -> Option<Self> {
        let hashes: BTreeMap<Box<str>, Arc<str>> =
            config.list_users().map(|(name, hash)| (name.into(), hash.into())).collect();
        let realm = config.realm.replace('\\', "\\\\").replace('"', "\\\"");
        let challenge = format!("Basic realm=\"{realm}\", charset=\"UTF-8\"");
        let salt = stable_hash(&hashes);
        (!config.is_open()).then_some(Self { challenge, hashes, salt })
    }

    /// The hash to verify the password of `user` against, and whether that user exists. An unknown
    /// user always gets the same one of the real hashes, so that its rejection takes as long.
    pub fn hash_for(&self, user: &str) -> Option<(&Arc<str>, bool)> {
        if let Some(hash) = self.hashes.get(user) {
            return Some((hash, true));
        }
        let number = usize::try_from(stable_hash(&(self.salt, user)) >> 32).unwrap_or_default();
        let index = number.checked_rem(self.hashes.len())?;
        self.hashes.values().nth(index).map(|hash| (hash, false))
    }
}

/// A hash that is the same in every process, so that all edges treat a user name alike.
fn stable_hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_credentials_as_clients_send_them() {
        let rows = [
            ("Basic YW5uYTpnZWhlaW0=", Some(("anna", "geheim"))),
            ("basic  YW5uYTpnZWhlaW0", Some(("anna", "geheim"))),
            ("BASIC YW5uYTphOmI6", Some(("anna", "a:b:"))),
            ("Basic Og==", Some(("", ""))),
            ("Basic YW5uYQ==", None), // no colon
            ("Basic !", None),
            ("Basic", None),
            ("Bearer YW5uYTpnZWhlaW0=", None),
            ("", None),
        ];
        for (value, want) in rows {
            let want = want.map(|(user, password)| Credentials {
                user: user.to_owned(),
                password: password.into(),
            });
            assert!(Credentials::parse(value.as_bytes()) == want, "{value}");
        }
        let long = |length| format!("Basic {}", BASE64.encode(format!("a:{}", "x".repeat(length))));
        assert!(Credentials::parse(long(MAX_PASSWORD_LEN).as_bytes()).is_some());
        assert!(Credentials::parse(long(MAX_PASSWORD_LEN + 1).as_bytes()).is_none());
    }

    fn passwords(text: &str) -> Option<BasicAuthUsers> {
        let realm = "a \"b\"".to_owned();
        BasicAuthUsers::new(&Config { htpasswd: text.to_owned(), realm, ..Config::default() })
    }

    #[test]
    fn other_users_cost_as_much_as_real_ones() {
        let users = passwords("anna:$1\r\nben:$2:staff\n\n# carl\ncarl:$3").unwrap();
        assert_eq!(users.challenge, "Basic realm=\"a \\\"b\\\"\", charset=\"UTF-8\"");
        assert_eq!(users.hash_for("ben"), Some((&"$2".into(), true)));
        let of = |name: &str| users.hash_for(name).unwrap().0.to_string();
        let names: Vec<String> = (0..64).map(|number| format!("user-{number}")).collect();
        let mut seen: Vec<String> = names.iter().map(|name| of(name)).collect();
        assert!(names.iter().all(|name| of(name) == of(name) && !users.hash_for(name).unwrap().1));
        seen.sort();
        seen.dedup();
        assert_eq!(seen, ["$1", "$2", "$3"], "each hash is that of some other name");
        assert_eq!(passwords("").unwrap().hash_for("anna"), None, "no client may enter");
        assert!(BasicAuthUsers::new(&Config::default()).is_none());
        assert_eq!(format!("{users:?}"), "3 users");
    }
}
