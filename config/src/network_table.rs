//! The heading of a table of networks: the countries of an edge's `[geoip]`, and the places of
//! `steering.prefixes`. A column that the heading names is never chosen by its values.

use crate::rows::Row;

/// Max networks in a table: more than the largest free one has, and under a gibibyte of memory.
const MAX_NETWORKS: usize = 5_000_000;

/// Names of the column with a network, or with the first address of a range.
const NETWORKS: [&str; 15] = [
    "network",
    "net",
    "prefix",
    "cidr",
    "subnet",
    "startip",
    "ipstart",
    "iprangestart",
    "firstip",
    "ipfrom",
    "fromip",
    "start",
    "first",
    "range",
    "ip",
];
const LAST_ADDRESSES: [&str; 8] =
    ["endip", "ipend", "iprangeend", "lastip", "ipto", "toip", "end", "last"];
/// A column `country` may have names, so those that surely have codes come first.
const COUNTRIES: [&str; 9] = [
    "countryisocode",
    "countrycode",
    "countrycode2",
    "countryiso",
    "isocode",
    "alpha2",
    "iso2",
    "cc",
    "country",
];

/// The row that names the columns, and those of them that every table of networks has.
#[derive(Debug, Default)]
pub struct NetworkHeading<'h> {
    /// `None` if the table starts with its data.
    pub row: Option<&'h Row>,
    /// The network, or the first address of a range.
    pub network: Option<usize>,
    /// The last address of a range.
    pub last_address: Option<usize>,
    /// The country.
    pub country: Option<usize>,
}

impl<'h> NetworkHeading<'h> {
    /// Finds it among the rows above the data. Titles may precede it, and units or notes follow.
    pub fn find(head: &'h [Row]) -> Self {
        let has_names = |row: &&Row| {
            row.width() > 1 && row.find_column(&NETWORKS).or(row.find_column(&COUNTRIES)).is_some()
        };
        let Some(row) = head.iter().rfind(has_names).or(head.last()) else {
            return Self::default();
        };
        Self {
            row: Some(row),
            network: row.find_column(&NETWORKS),
            last_address: row.find_column(&LAST_ADDRESSES),
            country: row.find_column(&COUNTRIES),
        }
    }
}

/// Refuses one more network for a table that has `count` of them.
///
/// # Errors
/// The rule, if the table is full.
pub fn check_network_count(count: usize) -> Result<(), String> {
    if count < MAX_NETWORKS {
        return Ok(());
    }
    Err(format!("must have at most {MAX_NETWORKS} networks: use a .mmdb database"))
}
