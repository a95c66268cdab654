//! Finds the location of a client from a label, coordinates or an address.
//!
//! [`crate::nearest_edge`] then chooses the edge.
//!
//! # Invariants
//! - Client input is only looked up, never resolved or connected to.
//! - The longest matching prefix wins; IPv4-mapped IPv6 (RFC 4291 §2.5.5.2) counts as IPv4.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use meridian_config::control::Prefix;
use meridian_config::control::steering::Steering;
use meridian_config::places::{find_place, parse_place};
use meridian_config::shared::Location;
use meridian_config::units::Region;
use meridian_control_node::error::NodeError;

use crate::geo::GeoDatabase;
use crate::prefix_table::read_prefix_table;

/// The location of a client.
#[derive(Debug, Clone, PartialEq)]
pub struct ClientLocation {
    /// The client's place or region, used to look up measured round-trip times.
    pub label: Option<Region>,
    /// Latitude and longitude.
    pub location: Location,
}

/// A client's location, parsed from text.
#[derive(Debug, Clone, PartialEq)]
pub enum ParsedLocation {
    /// A known location.
    Found(ClientLocation),
    /// An address without a known location.
    UnknownAddress(IpAddr),
    /// Neither a known label, coordinates nor an address.
    Invalid,
}

/// Parses a label, `lat,lon` or an IP address. `region` finds regions that are not in the table of
/// places.
pub fn parse_location(
    text: &str,
    prefixes: &PrefixMap,
    region: impl Fn(&Region) -> Option<Location>,
) -> ParsedLocation {
    if let Ok(location) = text.parse::<Location>() {
        return ParsedLocation::Found(ClientLocation { label: None, location });
    }
    if let Ok(address) = text.parse::<IpAddr>() {
        let found = prefixes.find(address);
        return found.map_or(ParsedLocation::UnknownAddress(address), ParsedLocation::Found);
    }
    let as_label = text.parse().ok().and_then(|label| locate_label(&label, &region));
    let as_city = || locate_label(&parse_place(text)?.code.parse().ok()?, &region);
    match as_label.or_else(as_city) {
        Some(client) => ParsedLocation::Found(client),
        None => ParsedLocation::Invalid,
    }
}

/// The location of `label`.
pub fn locate_label(
    label: &Region,
    region: impl Fn(&Region) -> Option<Location>,
) -> Option<ClientLocation> {
    let location =
        find_place(label.as_str()).map(|place| place.location).or_else(|| region(label))?;
    Some(ClientLocation { label: Some(label.clone()), location })
}

/// Locations by network prefix.
#[derive(Debug, Default)]
pub struct PrefixMap {
    /// By prefix length, then by the leading bits.
    v4: BTreeMap<u32, HashMap<u32, ClientLocation>>,
    v6: BTreeMap<u32, HashMap<u128, ClientLocation>>,
    /// Fallback for addresses that match no prefix.
    database: Option<GeoDatabase>,
}

impl PrefixMap {
    /// Reads `[[prefix]]`, and the files of `[steering]`, which have lower priority. Blocks.
    pub fn read(configured: &[Prefix], steering: &Steering) -> Result<Self, NodeError> {
        let from_file = steering.prefixes.as_deref().map(read_prefix_table).transpose()?;
        let mut all = from_file.unwrap_or_default();
        all.extend_from_slice(configured); // the later one of two equal networks wins
        let database = steering.database.as_deref().map(GeoDatabase::read).transpose()?;
        Ok(Self { database, ..Self::from_config(&all)? })
    }

    /// Builds the map from `[[prefix]]` alone, without reading files.
    pub fn from_config(configured: &[Prefix]) -> Result<Self, NodeError> {
        let mut table = Self::default();
        for prefix in configured {
            let to_error = |why| NodeError::Prefix { net: prefix.net.clone(), why };
            let (network, length) = prefix.network().map_err(to_error)?;
            let location = prefix.location().ok_or_else(|| {
                to_error(format!(
                    "from = {:?} is neither a place, nor a country, nor \"lat,lon\"",
                    prefix.from
                ))
            })?;
            let label = prefix.place().and_then(|place| place.code.parse().ok());
            let client = ClientLocation { label, location };
            match network {
                IpAddr::V4(network) => {
                    let bits = mask_v4(network.to_bits(), length);
                    table.v4.entry(length).or_default().insert(bits, client);
                }
                IpAddr::V6(network) => {
                    let bits = mask_v6(network.to_bits(), length);
                    table.v6.entry(length).or_default().insert(bits, client);
                }
            }
        }
        Ok(table)
    }

    /// Whether it can locate no address.
    pub fn is_empty(&self) -> bool {
        self.v4.is_empty() && self.v6.is_empty() && self.database.is_none()
    }

    /// The location of `address`, by the longest matching prefix, or else by the database.
    pub fn find(&self, address: IpAddr) -> Option<ClientLocation> {
        let by_database = || {
            let location = self.database.as_ref()?.find(address.to_canonical())?;
            Some(ClientLocation { label: None, location })
        };
        self.longest_match(address).cloned().or_else(by_database)
    }

    fn longest_match(&self, address: IpAddr) -> Option<&ClientLocation> {
        match address.to_canonical() {
            IpAddr::V4(address) => self
                .v4
                .iter()
                .rev()
                .find_map(|(length, nets)| nets.get(&mask_v4(address.to_bits(), *length))),
            IpAddr::V6(address) => self
                .v6
                .iter()
                .rev()
                .find_map(|(length, nets)| nets.get(&mask_v6(address.to_bits(), *length))),
        }
    }
}

/// The first `length` bits of an address.
fn mask_v4(bits: u32, length: u32) -> u32 {
    bits & u32::MAX.checked_shl(32_u32.saturating_sub(length)).unwrap_or(0)
}

fn mask_v6(bits: u128, length: u32) -> u128 {
    bits & u128::MAX.checked_shl(128_u32.saturating_sub(length)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use meridian_config::control::Prefix;
    use meridian_config::shared::Location;
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::{ClientLocation, ParsedLocation, PrefixMap, parse_location};

    fn prefixes(rows: &[(&str, &str)]) -> PrefixMap {
        let rows: Vec<Prefix> = rows
            .iter()
            .map(|(net, from)| Prefix { net: (*net).to_owned(), from: (*from).to_owned() })
            .collect();
        PrefixMap::from_config(&rows).unwrap()
    }

    fn label(found: Option<&ClientLocation>) -> Option<&str> {
        found.and_then(|asker| asker.label.as_ref()).map(|label| label.as_str())
    }

    #[test]
    fn longest_prefix_wins() {
        let table = prefixes(&[
            ("10.0.0.0/8", "fra"),
            ("10.1.0.0/16", "nrt"),
            ("10.1.2.3/32", "iad"),
            ("2001:db8::/32", "gru"),
            ("2001:db8:1::/48", "syd"),
        ]);
        let rows = [
            ("10.9.9.9", Some("fra")),
            ("10.1.9.9", Some("nrt")),
            ("10.1.2.3", Some("iad")),
            ("10.1.2.4", Some("nrt")),
            ("11.0.0.0", None),
            ("::ffff:10.9.9.9", Some("fra")),
            ("2001:db8::1", Some("gru")),
            ("2001:db8:1::1", Some("syd")),
            ("2001:db9::", None),
            ("::10.9.9.9", None),
        ];
        for (address, want) in rows {
            assert_eq!(label(table.longest_match(address.parse().unwrap())), want, "{address}");
        }
    }

    #[test]
    fn prefix_length_zero_covers_its_family() {
        let table = prefixes(&[("0.0.0.0/0", "fra"), ("::/0", "nrt")]);
        assert_eq!(label(table.longest_match("255.255.255.255".parse().unwrap())), Some("fra"));
        assert_eq!(label(table.longest_match("ffff::1".parse().unwrap())), Some("nrt"));
    }

    #[test]
    fn accepts_labels_coordinates_and_addresses() {
        let table = prefixes(&[("10.0.0.0/8", "fra"), ("192.0.2.0/24", "1.5,-2")]);
        let known = |region: &meridian_config::units::Region| {
            (region.as_str() == "lab").then_some(Location(1.0, 2.0))
        };
        let rows = [
            ("nrt", Some((Some("nrt"), Location(35.76, 140.39)))),
            ("lab", Some((Some("lab"), Location(1.0, 2.0)))),
            ("50.03,8.57", Some((None, Location(50.03, 8.57)))),
            ("-90,180", Some((None, Location(-90.0, 180.0)))),
            ("10.1.1.1", Some((Some("fra"), Location(50.03, 8.57)))),
            ("192.0.2.1", Some((None, Location(1.5, -2.0)))),
            ("-90.1,0", None),
            ("NaN,0", None),
            ("inf,inf", None),
            ("1,2,3", None),
            ("zzz", None),
            ("NRT", Some((Some("nrt"), Location(35.76, 140.39)))),
            ("tokyo", Some((Some("nrt"), Location(35.76, 140.39)))),
            ("", None),
            ("nrt\r\nx", None),
        ];
        for (text, want) in rows {
            let got = match parse_location(text, &table, known) {
                ParsedLocation::Found(asker) => Some((asker.label, asker.location)),
                ParsedLocation::UnknownAddress(_) => panic!("{text}"),
                ParsedLocation::Invalid => None,
            };
            let want = want.map(|(label, at)| (label.map(|label| label.parse().unwrap()), at));
            assert_eq!(got, want, "{text}");
        }
        let uncharted = parse_location("203.0.113.1", &table, known);
        assert_eq!(uncharted, ParsedLocation::UnknownAddress("203.0.113.1".parse().unwrap()));
    }

    #[test]
    fn rejects_invalid_prefixes_and_places() {
        for (net, from) in [("10.0.0.1/8", "fra"), ("10.0.0.0/33", "fra"), ("10.0.0.0/8", "zzz")] {
            let row = Prefix { net: net.to_owned(), from: from.to_owned() };
            let error = PrefixMap::from_config(&[row]).unwrap_err().to_string();
            assert!(error.contains(net), "{error}");
        }
    }

    proptest! {
        /// Compared with a linear search.
        #[test]
        fn the_table_equals_a_linear_search(
            nets in proptest::collection::vec((any::<u32>(), 0_u32..=32), 0..20),
            address in any::<u32>(),
        ) {
            let masked = |bits: u32, length: u32| super::mask_v4(bits, length);
            let codes = ["fra", "nrt", "iad", "syd", "gru"];
            let rows: Vec<Prefix> = nets
                .iter()
                .enumerate()
                .map(|(n, (bits, length))| Prefix {
                    net: format!("{}/{length}", Ipv4Addr::from_bits(masked(*bits, *length))),
                    from: codes[n % codes.len()].to_owned(),
                })
                .collect();
            let table = PrefixMap::from_config(&rows).unwrap();
            let scanned = nets
                .iter()
                .enumerate()
                .filter(|(_, (bits, length))| {
                    let distance = bits ^ address;
                    distance.leading_zeros() >= *length
                })
                .max_by_key(|(n, (_, length))| (*length, *n))
                .map(|(n, _)| codes[n % codes.len()]);
            let found = table.longest_match(IpAddr::V4(Ipv4Addr::from_bits(address)));
            prop_assert_eq!(label(found), scanned);
        }
    }
}
