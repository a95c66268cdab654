//! IP and GeoIP allow and deny lists.

use std::net::IpAddr;

use meridian_config::network_set::NetworkSet;
use meridian_config::site_rule::networks::Networks as Config;

use crate::countries::Country;

/// The client address of the edge's requests that must show what anyone gets. No office has it, since
/// its range is retired, and nothing is ever sent to it. Some libraries count the ranges for
/// documentation as private.
pub const STRANGER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 88, 99, 1));

/// The networks and countries of a rule.
#[derive(Debug)]
pub struct Networks {
    /// True for a stored rule with empty lists, which denies every client.
    is_blank: bool,
    allow: NetworkSet,
    deny: NetworkSet,
    allow_countries: Box<[Country]>,
    deny_countries: Box<[Country]>,
}

/// Where a client is.
#[derive(Debug, Clone, Copy)]
pub struct NetworkClient {
    pub address: IpAddr,
    pub country: Option<Country>,
    /// `address` is that of a load balancer that the edge does not trust.
    pub is_behind_balancer: bool,
}

/// Why a client is denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denial {
    /// The client's address or country is on a deny list.
    Listed,
    /// The client is on no allow list.
    NotListed,
    /// Only some countries are allowed, and the client's country is unknown.
    Unknown,
    /// Only some clients are allowed, and a load balancer hides who this one is.
    BehindBalancer,
}

impl Networks {
    /// Compiles a validated config. `None` cancels the lists of earlier rules.
    pub fn new(config: &Config) -> Option<Self> {
        let countries =
            |codes: &[String]| codes.iter().filter_map(|code| Country::from_code(code)).collect();
        (!config.is_open()).then(|| Self {
            is_blank: config.is_blank,
            allow: config.allow.clone(),
            deny: config.deny.clone(),
            allow_countries: countries(&config.allow_countries),
            deny_countries: countries(&config.deny_countries),
        })
    }

    /// Whether it admits only the clients that it names.
    pub fn has_allow_list(&self) -> bool {
        self.is_blank || !self.allow.is_empty() || !self.allow_countries.is_empty()
    }

    /// Whether its allow list replaces those of earlier rules. A country does not: a rule that limits
    /// a site to one would open the paths of an office to all of it.
    pub fn has_allowed_networks(&self) -> bool {
        !self.allow.is_empty()
    }

    pub fn has_deny_list(&self) -> bool {
        !self.deny.is_empty() || !self.deny_countries.is_empty()
    }

    pub fn has_countries(&self) -> bool {
        !self.allow_countries.is_empty() || !self.deny_countries.is_empty()
    }

    pub fn check_deny_lists(&self, client: &NetworkClient) -> Result<(), Denial> {
        if self.deny.contains(client.address) || client.is_in(&self.deny_countries) {
            return Err(Denial::Listed);
        }
        Ok(())
    }

    pub fn check_allow_lists(&self, client: &NetworkClient) -> Result<(), Denial> {
        if !self.has_allow_list() {
            return Ok(());
        }
        if client.is_behind_balancer {
            return Err(Denial::BehindBalancer);
        }
        if self.allow.contains(client.address) || client.is_in(&self.allow_countries) {
            return Ok(());
        }
        let is_unknown = !self.allow_countries.is_empty() && client.country.is_none();
        Err(if is_unknown { Denial::Unknown } else { Denial::NotListed })
    }
}

impl NetworkClient {
    fn is_in(&self, countries: &[Country]) -> bool {
        self.country.is_some_and(|country| countries.contains(&country))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_in_a_deny_list_stay_out() {
        let rows = [
            ("allow = ['10.0.0.0/8']", "10.1.2.3", None, None),
            ("allow = ['10.0.0.0/8']", "::ffff:10.1.2.3", None, None),
            ("allow = ['10.0.0.0/8']", "192.0.2.1", Some("DE"), Some(Denial::NotListed)),
            ("deny = ['10.0.0.0/8']", "10.1.2.3", None, Some(Denial::Listed)),
            ("deny = ['10.0.0.0/8']", "192.0.2.1", None, None),
            (
                "allow = ['10.0.0.0/8']\ndeny = ['10.1.0.0/16']",
                "10.1.2.3",
                None,
                Some(Denial::Listed),
            ),
            ("allow_countries = ['de']", "192.0.2.1", Some("DE"), None),
            ("allow_countries = ['DE']", "192.0.2.1", Some("FR"), Some(Denial::NotListed)),
            ("allow_countries = ['DE']", "192.0.2.1", None, Some(Denial::Unknown)),
            ("deny_countries = ['DE']", "192.0.2.1", None, None),
            ("deny_countries = ['DE']", "192.0.2.1", Some("de"), Some(Denial::Listed)),
            // One of both is enough to enter.
            ("allow = ['10.0.0.0/8']\nallow_countries = ['DE']", "10.0.0.1", None, None),
            ("allow = ['10.0.0.0/8']\nallow_countries = ['DE']", "192.0.2.1", Some("DE"), None),
        ];
        for (text, address, country, want) in rows {
            let rule = Networks::new(&toml::from_str(text).unwrap()).unwrap();
            let country = country.and_then(Country::from_code);
            let address = address.parse().unwrap();
            let client = NetworkClient { address, country, is_behind_balancer: false };
            let found = rule.check_deny_lists(&client).and(rule.check_allow_lists(&client)).err();
            assert_eq!(found, want, "{text} for {address} of {country:?}");
        }
        assert!(Networks::new(&Config::default()).is_none());
    }
}
