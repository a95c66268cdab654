//! The variables of a host's `.env`. They are no flags, because site files read the same ones.

use std::fmt::Display;
use std::net::IpAddr;
use std::str::FromStr;

use meridian_config::control::Control;
use meridian_config::edge::origin_networks::OriginNetwork;
use meridian_config::places::parse_place;
use meridian_config::units::Region;
use meridian_control::joins::directory::hash_hex;
use meridian_control_wire::join::{InviteResponse, JoinRole};
use meridian_support::error::CommandError;

use crate::commands::join::Token;
use crate::commands::join::node_config::split_address;

/// What the operator has set. An empty variable is unset.
pub(super) struct Settings {
    pub(super) region: Region,
    /// Only used when the replica is created, since it has one use.
    pub(super) join: Option<String>,
    /// `NEW_CLUSTER`: this host may create a cluster although it has had one.
    pub(super) allows_new_cluster: bool,
    /// The encryption key of a backup on standard input.
    pub(super) restore_key: Option<String>,
    pub(super) address: Option<String>,
    pub(super) origin_networks: Option<Vec<OriginNetwork>>,
    pub(super) acme_directory: Option<String>,
    /// `ORIGIN` and `DOMAIN` are set.
    pub(super) has_site: bool,
}

fn reject_variable(name: &str, rule: impl Display) -> CommandError {
    CommandError::Usage(format!("{name} in .env: {rule}"))
}

impl Settings {
    pub(super) fn read(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, CommandError> {
        let get = |name: &str| lookup(name).filter(|value| !value.is_empty());
        let region = get("REGION").ok_or_else(|| reject_variable("REGION", "is missing"))?;
        // Only a known place can be invited, and the replica must not be created with another.
        let region = parse_place(&region).and_then(|place| place.code.parse().ok());
        let rule = "is unknown: `meridian up --help` lists the codes";
        let region = region.ok_or_else(|| reject_variable("REGION", rule))?;
        let has_site = match (get("ORIGIN"), get("DOMAIN")) {
            (Some(_), None) => return Err(reject_variable("DOMAIN", "is needed with ORIGIN")),
            (None, Some(_)) => return Err(reject_variable("ORIGIN", "is needed with DOMAIN")),
            (origin, _) => origin.is_some(),
        };
        let address = get("ADDRESS");
        address.as_deref().map(check_address).transpose()?;
        if get("NEW_CLUSTER").is_some_and(|value| value != "yes") {
            return Err(reject_variable("NEW_CLUSTER", "must be yes, or unset"));
        }
        Ok(Self {
            region,
            allows_new_cluster: get("NEW_CLUSTER").is_some(),
            restore_key: get("RESTORE_KEY"),
            join: get("JOIN"),
            address,
            origin_networks: get("ORIGIN_NETWORKS").as_deref().map(parse_networks).transpose()?,
            acme_directory: get("ACME_DIRECTORY"),
            has_site,
        })
    }

    /// Fails if a setting differs from the one that the replica was created with, as it would have
    /// no effect.
    pub(super) fn check_applied(&self, replica: &Control) -> Result<(), CommandError> {
        let format_networks = |networks: &[OriginNetwork]| {
            networks.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
        };
        let address = replica.peers.get(&replica.name).map(|address| split_address(address).0);
        let rows = [
            ("REGION", Some(self.region.to_string()), Some(replica.region.to_string())),
            ("ADDRESS", self.address.clone(), address.map(str::to_owned)),
            (
                "ORIGIN_NETWORKS",
                self.origin_networks.as_deref().map(format_networks),
                replica.join.as_ref().map(|join| format_networks(&join.origin_networks)),
            ),
            (
                "ACME_DIRECTORY",
                self.acme_directory.clone(),
                replica.acme.as_ref().map(|acme| acme.directory.clone()),
            ),
        ];
        for (name, set, applied) in rows {
            if set.is_some() && set != applied {
                let applied = applied.as_deref().unwrap_or("none");
                let rule = format!("this host was set up with {applied}, which .env cannot change");
                return Err(reject_variable(name, rule));
            }
        }
        Ok(())
    }

    /// Fails if `JOIN` is for another cluster than that of the CA certificate `authority`.
    pub(super) fn check_joined(&self, authority: &str) -> Result<(), CommandError> {
        let Some(join) = &self.join else { return Ok(()) };
        if parse_join(join)?.1.fingerprint == hash_hex(authority.as_bytes()) {
            return Ok(());
        }
        let rule = "this host is in another cluster. To leave that, and to lose what only this host \
                    has, run `docker compose down --volumes`";
        Err(reject_variable("JOIN", rule))
    }
}

/// The edge's container has a network of its own, with IPv4 only.
pub(super) fn check_address(address: &str) -> Result<(), CommandError> {
    let is_unreachable = |ip: IpAddr| ip.is_ipv6() || ip.is_loopback();
    if address == "localhost" || address.parse().is_ok_and(is_unreachable) {
        let rule = format!("must be an IPv4 address or name that other hosts reach, not {address}");
        return Err(reject_variable("ADDRESS", rule));
    }
    Ok(())
}

pub(super) fn parse_networks(list: &str) -> Result<Vec<OriginNetwork>, CommandError> {
    let networks = list.split(',').map(|network| OriginNetwork::from_str(network.trim()));
    networks.collect::<Result<_, _>>().map_err(|rule| reject_variable("ORIGIN_NETWORKS", rule))
}

/// The value of `JOIN`: `TOKEN@HOST:PORT`.
pub(super) fn format_join(invited: &InviteResponse) -> String {
    format!("{}@{}", invited.token.expose(), invited.url.trim_start_matches("https://"))
}

/// The URL of a replica, and the token for another one.
pub(super) fn parse_join(text: &str) -> Result<(String, Token), CommandError> {
    if let Some((token, address)) = text.split_once('@')
        && let Some(token) = Token::parse(token).filter(|token| token.role == JoinRole::Control)
    {
        return Ok((format!("https://{address}"), token));
    }
    Err(reject_variable("JOIN", "must be what `meridian host invite` has printed"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use meridian_config::load::parse;

    use super::*;

    const REPLICA: &str = "name = 'c'\nregion = 'fra'\nlisten = '127.0.0.1:1'\ndata = 'd'\n\
                           peers = { c = '10.0.0.2:8082' }";

    fn check(variables: &str) -> Result<(), CommandError> {
        let settings = Settings::read(|name| {
            let mut values = variables.split(' ').filter_map(|pair| pair.split_once('='));
            values.find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
        })?;
        settings.check_applied(&parse(REPLICA, Path::new("control.toml")).unwrap())
    }

    #[test]
    fn no_variable_is_accepted_without_effect() {
        let rows = [
            ("REGION=fra JOIN= ORIGIN= ADDRESS=10.0.0.2", ""),
            ("REGION=fra ORIGIN=http://a DOMAIN=b", ""),
            ("REGION=", "REGION in .env: is missing"),
            ("REGION=mars", "REGION in .env: is unknown"),
            ("REGION=fra ORIGIN=http://a", "DOMAIN in .env"),
            ("REGION=fra DOMAIN=b", "ORIGIN in .env"),
            ("REGION=nrt", "REGION in .env: this host was set up with fra"),
            ("REGION=fra ADDRESS=10.0.0.3", "set up with 10.0.0.2"),
            ("REGION=fra ADDRESS=127.0.0.1", "that other hosts reach"),
            ("REGION=fra ADDRESS=2001:db8::1", "must be an IPv4 address"),
            ("REGION=fra ORIGIN_NETWORKS=public", "ORIGIN_NETWORKS in .env: this host"),
            ("REGION=fra ORIGIN_NETWORKS=public,near", "ORIGIN_NETWORKS in .env"),
            ("REGION=fra ACME_DIRECTORY=https://ca.example", "ACME_DIRECTORY in .env: this host"),
        ];
        for (variables, want) in rows {
            let error = check(variables).err().map(|error| error.to_string()).unwrap_or_default();
            assert!(
                error.contains(want) && error.is_empty() == want.is_empty(),
                "{variables}: {error}"
            );
        }
    }

    #[test]
    fn join_takes_only_the_token_of_a_host_and_never_quotes_it() {
        let (url, _) = parse_join("control.hush.ca@10.0.0.1:8082").unwrap();
        assert_eq!(url, "https://10.0.0.1:8082");
        for text in ["control.hush.ca", "edge.hush.ca@10.0.0.1:8082", "hush@10.0.0.1:8082"] {
            let error = parse_join(text).err().unwrap().to_string();
            assert!(error.contains("host invite") && !error.contains("hush"), "{error}");
        }
    }
}
