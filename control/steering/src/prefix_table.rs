//! Parses tables that map networks to locations, in common hand-written and exported formats.
//!
//! | line | means |
//! | --- | --- |
//! | `192.0.2.0/24,fra`, `192.0.2.0/24;"Frankfurt"` | a place by code or city |
//! | `192.0.2.0/24,DE` | a country |
//! | `192.0.2.0/24,50.03,8.57`, `192.0.2.0/24;50,03;8,57` | latitude and longitude |
//! | `network;site;region` | names of columns, which may then have any order |
//! | `192.0.2.0/24 fra;` | as in the `geo` blocks of nginx |
//!
//! # Invariants
//! - Only lines above the first network are headers or titles. Any other line without a network, or
//!   without a known place, is an error.

use std::net::IpAddr;
use std::path::Path;

use meridian_config::control::Prefix;
use meridian_config::countries::country_location;
use meridian_config::network_table::{NetworkHeading, check_network_count};
use meridian_config::places::parse_place;
use meridian_config::rows::{Row, detect_separator, parse_rows};
use meridian_config::shared::Location;
use meridian_config::text::read_text_file;
use meridian_control_node::error::NodeError;

use crate::geo::MAX_FILE_SIZE;

const PLACES: [&str; 9] =
    ["from", "place", "pop", "region", "code", "iata", "city", "location", "site"];
const LATITUDES: [&str; 2] = ["latitude", "lat"];
const LONGITUDES: [&str; 4] = ["longitude", "lon", "lng", "long"];

/// Length limit of values in errors, in characters.
const MAX_QUOTED_CHARS: usize = 60;

/// The column indices of a table.
#[derive(Debug)]
struct Columns {
    network: usize,
    latitude: Option<usize>,
    longitude: Option<usize>,
    place: Option<usize>,
    country: Option<usize>,
    /// A header row names the columns, so a row's place may be empty.
    has_header: bool,
}

/// Reads the networks in `file`. Blocks.
pub(crate) fn read_prefix_table(file: &Path) -> Result<Vec<Prefix>, NodeError> {
    let to_error = |why: String| NodeError::LocationFile { file: file.to_owned(), why };
    let text = read_text_file(file, MAX_FILE_SIZE).map_err(|error| to_error(error.to_string()))?;
    parse_table(&text).map_err(to_error)
}

fn parse_table(text: &str) -> Result<Vec<Prefix>, String> {
    let mut rows = parse_rows(text, detect_separator(text));
    let head = rows.take_head(|row| {
        let is_value =
            |cell: &String| is_network(cell) || cell.starts_with(|c: char| c.is_ascii_digit());
        split_at_space(row.clone()).cells.iter().any(is_value)
    })?;
    let Some(first) = rows.clone().next().transpose()? else {
        let Some(row) = head.last() else { return Ok(Vec::new()) };
        return Err(format!("line {}: {}", row.line, describe_bad_row(row)));
    };
    let columns = Columns::detect(&NetworkHeading::find(&head), &split_at_space(first));
    let mut found = Vec::new();
    for row in rows {
        let row = split_at_space(row?);
        check_network_count(found.len())?;
        let line = row.line;
        found.extend(columns.parse_row(&row).map_err(|rule| format!("line {line}: {rule}"))?);
    }
    if found.is_empty() {
        return Err("no network has a location".to_owned());
    }
    Ok(found)
}

fn is_network(cell: &str) -> bool {
    cell.split('/').next().is_some_and(|address| address.parse::<IpAddr>().is_ok())
}

/// Splits a row such as `192.0.2.0/24 fra;` at the whitespace after the network, if it has no other
/// non-empty cell.
fn split_at_space(mut row: Row) -> Row {
    if let Some((first, rest)) = row.cell(0).split_once([' ', '\t'])
        && is_network(first)
        && row.cells.iter().skip(1).all(String::is_empty)
    {
        row.cells = vec![first.to_owned(), rest.trim().trim_matches('"').to_owned()];
    }
    row
}

fn describe_bad_row(row: &Row) -> String {
    let value: String = row.cells.join(",").chars().take(MAX_QUOTED_CHARS).collect();
    format!("must be a network, a comma and a place, such as 192.0.2.0/24,fra, not {value:?}")
}

impl Columns {
    /// Detects the columns from the header row, if there is one, and the first data row.
    fn detect(heading: &NetworkHeading<'_>, first: &Row) -> Self {
        let find_column = |names: &[&str]| heading.row?.find_column(names);
        let network = heading
            .network
            .or_else(|| first.cells.iter().position(|cell| is_network(cell)))
            .unwrap_or(0);
        let columns = Self {
            network,
            latitude: find_column(&LATITUDES),
            longitude: find_column(&LONGITUDES),
            place: find_column(&PLACES),
            country: heading.country,
            has_header: true,
        };
        if columns.place.or(columns.country).or(columns.latitude.and(columns.longitude)).is_some() {
            return columns;
        }
        // The place is in the column after the network, or in the first one.
        let next = if network + 1 < first.width() { network + 1 } else { 0 };
        Self {
            network,
            latitude: Some(next),
            longitude: Some(next + 1),
            place: Some(next),
            country: None,
            has_header: false,
        }
    }

    /// Parses one row. `None` if the table has a header and the row's location is empty.
    fn parse_row(&self, row: &Row) -> Result<Option<Prefix>, String> {
        let cell = |column: Option<usize>| column.map_or("", |column| row.cell(column));
        let net = row.cell(self.network);
        if !is_network(net) {
            return Err(describe_bad_row(row));
        }
        let from = if let (Some(latitude), Some(longitude)) =
            (parse_degrees(cell(self.latitude)), parse_degrees(cell(self.longitude)))
        {
            format!("{latitude},{longitude}")
        } else if self.is_place(cell(self.place)) {
            cell(self.place).to_owned()
        } else if country_location(cell(self.country)).is_some() {
            cell(self.country).to_owned()
        } else {
            let mut given: Vec<usize> = [self.place, self.country, self.latitude, self.longitude]
                .into_iter()
                .flatten()
                .filter(|column| !row.cell(*column).is_empty())
                .collect();
            given.dedup(); // without a header, place and latitude share a column
            if given.is_empty() {
                return if self.has_header { Ok(None) } else { Err(describe_bad_row(row)) };
            }
            let from =
                given.into_iter().map(|column| row.cell(column)).collect::<Vec<_>>().join(",");
            let from: String = from.chars().take(MAX_QUOTED_CHARS).collect();
            let rule = "is neither the code of a place nor a city, a country such as \"DE\", or \
                        latitude,longitude";
            return Err(format!("{from:?} {rule}"));
        };
        let prefix = Prefix { net: net.to_owned(), from };
        prefix.network()?;
        match prefix.location() {
            Some(_) => Ok(Some(prefix)),
            None => Err(format!("{:?} is not a valid latitude and longitude", prefix.from)),
        }
    }

    fn is_place(&self, text: &str) -> bool {
        let is_country = self.country.is_none() && country_location(text).is_some();
        parse_place(text).is_some() || is_country || text.parse::<Location>().is_ok()
    }
}

/// Parses degrees. Also accepts a decimal comma and the Unicode minus sign.
fn parse_degrees(text: &str) -> Option<f64> {
    text.replace(',', ".").replace('\u{2212}', "-").parse().ok()
}

#[cfg(test)]
mod tests {
    use meridian_config::control::Prefix;
    use meridian_config::shared::Location;

    use super::{parse_table, read_prefix_table};

    const FRA: Location = Location(50.03, 8.57);

    #[test]
    fn tables_are_read_as_people_save_them() {
        let tables = [
            "192.0.2.0/24,fra\n198.51.100.0/24,1.5,-2\n",
            "192.0.2.0/24,FRA\r\n198.51.100.0/24, 1.5, -2\r\n",
            "192.0.2.0/24;Frankfurt\n198.51.100.0/24;1,5;\u{2212}2,0\n",
            "192.0.2.0/24\tfra\n198.51.100.0/24\t1.5\t-2\n",
            "192.0.2.0/24 fra;\n198.51.100.0/24 \"1.5,-2\";\n",
            "\"192.0.2.0/24\",\"fra\"\n\"198.51.100.0/24\",\"1.5,-2\"\n",
            "network,region\n192.0.2.0/24,fra\n198.51.100.0/24,\"1.5,-2\"\n",
            "Offices in 2026\n\nCity;Network;Since\nfra;192.0.2.0/24;7\n1.5,-2;198.51.100.0/24;8\n",
            "network,note,place\n(CIDR),,\n192.0.2.0/24,nrt,fra\n198.51.100.0/24,nrt,\"1.5,-2\"\n",
            "sep=;\nNetz;Ort\n192.0.2.0/24;fra\n198.51.100.0/24;1.5,-2\n",
            "network,geoname_id,postal_code,latitude,longitude,accuracy_radius\n\
             192.0.2.0/24,7,60311,50.03,8.57,20\n198.51.100.0/24,8,,1.5,-2,1\n203.0.113.0/24,,,,,\n",
        ];
        for text in tables {
            let found = parse_table(text).unwrap_or_else(|error| panic!("{text}{error}"));
            let found: Vec<_> =
                found.iter().map(|one| (one.net.as_str(), one.location())).collect();
            let want = [("192.0.2.0/24", FRA), ("198.51.100.0/24", Location(1.5, -2.0))];
            assert_eq!(found, want.map(|(net, at)| (net, Some(at))), "{text}");
        }
        let by_country = parse_table("cidr,country\n::/0,jp\n").unwrap();
        assert_eq!(by_country, [Prefix { net: "::/0".to_owned(), from: "jp".to_owned() }]);
        assert_eq!(parse_table("jp,::/0,\n").unwrap(), by_country);
        assert!(parse_table("# nothing yet\n").unwrap().is_empty());
    }

    #[test]
    fn errors_name_the_file_the_line_and_the_value() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("p.csv");
        let rows = [
            ("10.0.0.0/8,fra\n10.0.0.0", "line 2: must be a network, a comma and a place"),
            ("10.0.0.1/8,fra", "line 1: must have no host bits set after the first 8"),
            ("10.0.0.0,fra", "line 1: must be a network in CIDR form"),
            ("300.0.0.0/8,fra\n10.0.0.0/8,fra", "line 1: must be a network, a comma and a place"),
            ("10.0.0.0/8,mars", "line 1: \"mars\" is neither the code of a place"),
            ("10.0.0.0/8,1.5,n/a", "line 1: \"1.5,n/a\" is neither the code of a place"),
            ("net,region\n10.0.0.0/8,", "no network has a location"),
            ("net,country\n10.0.0.0/8,PER", "line 2: \"PER\" is neither"), // not Perth
            (
                "net,lat,lon\n10.0.0.0/8,91,0",
                "line 2: \"91,0\" is not a valid latitude and longitude",
            ),
            ("net,region\n10.0.0.0/8,fra\ntotal,1", "line 3: must be a network, a comma"),
            ("10.0.0.0/8,fra,\"x\n11.0.0.0/8,nrt", "line 1: a quote (\") is not closed"),
            ("fra\nnrt", "line 2: must be a network, a comma and a place"),
        ];
        for (text, want) in rows {
            std::fs::write(&file, text).unwrap();
            let error = read_prefix_table(&file).unwrap_err().to_string();
            assert!(error.contains(want) && error.contains("p.csv"), "{error}");
        }
    }
}
