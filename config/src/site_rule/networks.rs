//! `networks` of a rule: access control by IP address and country.

use serde::{Deserialize, Serialize};

use crate::countries::country_location;
use crate::network_set::NetworkSet;
use crate::violation::{KeyPath, Violation};

/// Access control by IP address and country. Other clients get a 403. If `allow` or
/// `allow_countries` has entries, a client must be in one of the two. `deny` and `deny_countries`
/// take precedence. Countries need `[geoip]`. A client must pass the lists of all matching rules,
/// except that `allow` replaces the allow lists of earlier rules, and `{}` cancels all their lists.
#[derive(Debug, Clone, PartialEq, Default, Deserialize, Serialize)]
#[serde(from = "RawNetworks", into = "RawNetworks")]
pub struct Networks {
    /// Networks or addresses that are allowed.
    /// Example: `["203.0.113.0/24"]`
    pub allow: NetworkSet,
    /// Networks or addresses that are blocked, even if they are also allowed.
    /// Example: `["203.0.113.128/25"]`
    pub deny: NetworkSet,
    /// Countries that are allowed, as two-letter codes.
    /// Example: `["DE"]`
    pub allow_countries: Vec<String>,
    /// Countries that are blocked, as two-letter codes.
    /// Example: `["FR"]`
    pub deny_countries: Vec<String>,
    /// Its allow lists, or all its lists, were written without entries. Unlike `{}`, that admits no client.
    pub is_blank: bool,
}

/// The keys as they are written.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct RawNetworks {
    #[serde(skip_serializing_if = "Option::is_none")]
    allow: Option<NetworkSet>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deny: Option<NetworkSet>,
    #[serde(skip_serializing_if = "Option::is_none")]
    allow_countries: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deny_countries: Option<Vec<String>>,
}

impl From<RawNetworks> for Networks {
    fn from(raw: RawNetworks) -> Self {
        let writes_allow = raw.allow.is_some() || raw.allow_countries.is_some();
        let writes_deny = raw.deny.is_some() || raw.deny_countries.is_some();
        let default = Self::default();
        let rule = Self {
            allow: raw.allow.unwrap_or(default.allow),
            deny: raw.deny.unwrap_or(default.deny),
            allow_countries: raw.allow_countries.unwrap_or(default.allow_countries),
            deny_countries: raw.deny_countries.unwrap_or(default.deny_countries),
            is_blank: false,
        };
        let is_blank = (writes_allow && !rule.has_allow_list()) || (writes_deny && rule.is_open());
        Self { is_blank, ..rule }
    }
}

impl From<Networks> for RawNetworks {
    fn from(rule: Networks) -> Self {
        let has_allow_list = rule.has_allow_list();
        let is_blank = rule.is_blank;
        let writes_deny = has_allow_list || rule.has_deny_list();
        Self {
            allow: (has_allow_list || is_blank).then_some(rule.allow),
            deny: writes_deny.then_some(rule.deny),
            allow_countries: has_allow_list.then_some(rule.allow_countries),
            deny_countries: writes_deny.then_some(rule.deny_countries),
        }
    }
}

impl Networks {
    /// Whether this is `{}`, which cancels an earlier rule.
    pub fn is_open(&self) -> bool {
        *self == Self::default()
    }

    fn has_allow_list(&self) -> bool {
        !self.allow.is_empty() || !self.allow_countries.is_empty()
    }

    fn has_deny_list(&self) -> bool {
        !self.deny.is_empty() || !self.deny_countries.is_empty()
    }

    /// Whether nothing of `earlier` applies where both rules match.
    pub(crate) fn replaces(&self, earlier: &Self) -> bool {
        self.is_open() || !self.allow.is_empty() && !earlier.is_open() && !earlier.has_deny_list()
    }

    /// Whether access depends on the client's country.
    pub fn has_countries(&self) -> bool {
        !self.allow_countries.is_empty() || !self.deny_countries.is_empty()
    }

    pub(crate) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if self.is_blank {
            let rule = if self.has_deny_list() {
                "allows no network or country; omit allow and allow_countries to allow all that are not denied"
            } else {
                "names no network or country; {} cancels an earlier rule"
            };
            errors.push(at.empty_access_rule(rule));
        }
        let lists =
            [("allow_countries", &self.allow_countries), ("deny_countries", &self.deny_countries)];
        for (key, codes) in lists {
            for (index, code) in
                codes.iter().enumerate().filter(|(_, code)| country_location(code).is_none())
            {
                let rule = "must be a two-letter country code, such as \"DE\"";
                errors.push(at.key(key).index(index).invalid(code, rule));
            }
        }
    }
}
