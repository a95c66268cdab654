//! `signed` of a rule: URLs and cookies that need a signature.
//!
//! No violation shows a key.

use serde::{Deserialize, Serialize};

use crate::limits::within;
use crate::units::HumanDuration;
use crate::violation::{KeyPath, Violation};

/// The most keys: the present one, and those before and after it. Each wrong signature is compared with all.
const MAX_KEYS: usize = 4;
/// Lengths of a key. A client with a signed URL can guess a short one without asking the edge.
const KEY: std::ops::RangeInclusive<usize> = 32..=256;
/// The longest leeway: clocks that differ by more need to be set.
const MAX_LEEWAY: HumanDuration = HumanDuration::secs(3_600);

/// Signed URLs: requests need a valid signature in a query parameter, a cookie or the path.
/// `meridian sign` creates one. `{}` cancels an earlier rule.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "Written", into = "Written")]
pub struct Signed {
    /// Up to four keys, each of 32 to 256 visible ASCII characters. A signature by any of them is
    /// valid. `meridian sign` uses the first.
    /// Example: `["f3c9a1e5d7b24680f3c9a1e5d7b24680"]`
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
struct Written {
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parameter: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cookie: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    leeway: Option<HumanDuration>,
}

impl From<Written> for Signed {
    fn from(written: Written) -> Self {
        let given = [written.keys.is_some(), written.parameter.is_some(), written.leeway.is_some()];
        let default = Self::default();
        let rule = Self {
            keys: written.keys.unwrap_or(default.keys),
            parameter: written.parameter.unwrap_or(default.parameter),
            cookie: written.cookie,
            leeway: written.leeway.unwrap_or(default.leeway),
            is_blank: false,
        };
        let is_blank = rule.is_open() && given.contains(&true);
        Self { is_blank, ..rule }
    }
}

impl From<Signed> for Written {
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
        let (keys, parameter) = (Vec::new(), "signature".to_owned());
        Self { keys, parameter, cookie: None, leeway: HumanDuration::secs(30), is_blank: false }
    }
}

/// Rules are logged when a site changes; keys are not.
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
    /// Whether it cancels an earlier rule.
    pub fn is_open(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        if self.is_open() {
            return;
        }
        let here = at.key("keys");
        if self.keys.is_empty() {
            found.push(here.protects_nothing("must have a key; {} cancels an earlier rule"));
        }
        if self.keys.len() > MAX_KEYS {
            let rule = format!("must have at most {MAX_KEYS} keys, but has {}", self.keys.len());
            found.push(here.lacks(rule));
        }
        for (index, key) in self.keys.iter().enumerate() {
            let before = self.keys.iter().position(|other| other == key);
            if !KEY.contains(&key.len()) || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
                let rule = "must be 32 to 256 visible ASCII characters: `openssl rand -hex 32` creates a key";
                found.push(here.index(index).lacks(rule));
            } else if let Some(before) = before.filter(|before| *before < index) {
                found.push(
                    here.index(index).lacks(format!("duplicates the entry at index {before}")),
                );
            }
        }
        let names = [("parameter", Some(&self.parameter)), ("cookie", self.cookie.as_ref())];
        for (key, name) in names {
            let is_sign = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            if let Some(name) = name
                && !((1..=64).contains(&name.len()) && name.bytes().all(is_sign))
            {
                let rule = "must be a name of 1 to 64 letters, digits, '-', '.' and '_'";
                found.push(at.key(key).breaks(name, rule));
            }
        }
        within(&at.key("leeway"), self.leeway, HumanDuration::secs(0), MAX_LEEWAY, found);
    }
}
