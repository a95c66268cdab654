//! `signed` of a rule: URLs and cookies that need a signature.
//!
//! Error messages never include a signing key.

use serde::{Deserialize, Serialize};

use crate::checks::check_range;
use crate::units::HumanDuration;
use crate::violation::{KeyPath, Violation};

/// Max number of keys: the current one, plus earlier and later ones for rotation. An invalid
/// signature is compared with all of them.
const MAX_KEYS: usize = 4;
/// Allowed key lengths. A client with a signed URL could brute-force a short key offline.
const KEY_LENGTH: std::ops::RangeInclusive<usize> = 32..=256;
/// Max leeway: clocks with more skew need to be fixed.
const MAX_LEEWAY: HumanDuration = HumanDuration::secs(3_600);

/// Signed URLs: requests need a valid signature in a query parameter, a cookie or the path.
/// `meridian sign` creates one. `{}` cancels an earlier rule.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "RawSigned", into = "RawSigned")]
pub struct Signed {
    /// Up to four keys, each of 32 to 256 visible ASCII characters. A signature by any of them is
    /// valid. `meridian sign` uses the first.
    /// Example: `["replace-with-the-output-of-openssl-rand-hex-32"]`
    pub keys: Vec<String>,
    /// The query parameter with the signature.
    pub parameter: String,
    /// A cookie that may carry the signature instead.
    /// Example: `"film"`
    pub cookie: Option<String>,
    /// How long a signature stays valid after its expiry, to allow for clock skew.
    /// Range: 0s to 1h.
    pub leeway: HumanDuration,
    /// Keys were written, but only with their defaults. Unlike `{}`, that cancels nothing.
    pub is_blank: bool,
}

/// The keys as they are written.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct RawSigned {
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parameter: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cookie: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    leeway: Option<HumanDuration>,
}

impl From<RawSigned> for Signed {
    fn from(raw: RawSigned) -> Self {
        let given = [raw.keys.is_some(), raw.parameter.is_some(), raw.leeway.is_some()];
        let default = Self::default();
        let rule = Self {
            keys: raw.keys.unwrap_or(default.keys),
            parameter: raw.parameter.unwrap_or(default.parameter),
            cookie: raw.cookie,
            leeway: raw.leeway.unwrap_or(default.leeway),
            is_blank: false,
        };
        let is_blank = rule.is_open() && given.contains(&true);
        Self { is_blank, ..rule }
    }
}

impl From<Signed> for RawSigned {
    fn from(rule: Signed) -> Self {
        if rule.is_open() {
            return Self::default();
        } else if rule.is_blank {
            return Self { keys: Some(rule.keys), ..Self::default() };
        }
        Self {
            keys: Some(rule.keys),
            parameter: Some(rule.parameter),
            cookie: rule.cookie,
            leeway: Some(rule.leeway),
        }
    }
}

impl Default for Signed {
    fn default() -> Self {
        let keys = Vec::new();
        let parameter = "signature".to_owned();
        Self { keys, parameter, cookie: None, leeway: HumanDuration::secs(30), is_blank: false }
    }
}

/// Omits the keys, because rules are logged when a site changes.
impl std::fmt::Debug for Signed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { keys, parameter, cookie, leeway, is_blank: _ } = self;
        f.debug_struct("Signed")
            .field("keys", &keys.len())
            .field("parameter", parameter)
            .field("cookie", cookie)
            .field("leeway", leeway)
            .finish()
    }
}

impl Signed {
    /// Whether this is `{}`, which cancels an earlier rule.
    pub fn is_open(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if self.is_open() {
            return;
        }
        let here = at.key("keys");
        if self.keys.is_empty() {
            errors.push(here.empty_access_rule("must have a key; {} cancels an earlier rule"));
        }
        if self.keys.len() > MAX_KEYS {
            let rule = format!("must have at most {MAX_KEYS} keys, but has {}", self.keys.len());
            errors.push(here.error(rule));
        }
        for (index, key) in self.keys.iter().enumerate() {
            let earlier = self.keys.iter().position(|other| other == key);
            if !KEY_LENGTH.contains(&key.len()) || !key.bytes().all(|byte| byte.is_ascii_graphic())
            {
                let rule = "must be 32 to 256 visible ASCII characters: `openssl rand -hex 32` creates a key";
                errors.push(here.index(index).error(rule));
            } else if let Some(earlier) = earlier.filter(|earlier| *earlier < index) {
                errors.push(
                    here.index(index).error(format!("duplicates the entry at index {earlier}")),
                );
            }
        }
        let names = [("parameter", Some(&self.parameter)), ("cookie", self.cookie.as_ref())];
        for (key, name) in names {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            if let Some(name) = name
                && !((1..=64).contains(&name.len()) && name.bytes().all(is_allowed))
            {
                let rule = "must be a name of 1 to 64 letters, digits, '-', '.' and '_'";
                errors.push(at.key(key).invalid(name, rule));
            }
        }
        check_range(&at.key("leeway"), self.leeway, HumanDuration::secs(0), MAX_LEEWAY, errors);
    }
}
