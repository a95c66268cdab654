//! GeoIP lookup in a user-supplied table with rows like `192.0.2.0/24,DE` or
//! `192.0.2.0,192.0.2.255,DE`, or with other columns first: `DE,192.0.2.0/24`. Only
//! without a heading do the values show which column has the country.
//!
//! # Invariants
//! - Networks may be nested: the smallest one that contains an address wins.
//! - A table of a million networks takes at most 40 MB, and a lookup is a binary search.

use std::fmt;
use std::net::IpAddr;

use meridian_config::countries::country_location;
use meridian_config::network::Network;
use meridian_config::network_table::{NetworkHeading, check_network_count};
use meridian_config::rows::{Row, Rows, normalize_name, parse_table};

/// How many columns are searched for countries.
const MAX_COLUMNS: usize = 8;

/// The code of a country, in upper case.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Country([u8; 2]);

impl Country {
    /// Parses a country code. `None` if no country has it.
    pub fn from_code(code: &str) -> Option<Self> {
        country_location(code)?;
        let code = <[u8; 2]>::try_from(code.as_bytes()).ok()?;
        Some(Self(code.map(|letter| letter.to_ascii_uppercase())))
    }

    /// The two-letter code.
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default()
    }
}

impl fmt::Debug for Country {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Maps IP addresses to countries.
#[derive(Debug, Default)]
pub struct GeoIpTable {
    /// The sorted first addresses of the ranges, parallel to `countries`.
    starts: Box<[u128]>,
    countries: Box<[Option<Country>]>,
}

/// First address, last address (inclusive) and country.
type IpRange = (u128, u128, Option<Country>);

/// Maps IPv4 into IPv6 as in RFC 4291.
fn address_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

impl GeoIpTable {
    /// Parses a table.
    ///
    /// # Errors
    /// Names the line that has no network or no country, or reports that the countries are in
    /// another column.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut rows = parse_table(text);
        let head = rows.take_head(|row| find_network(row).is_some())?;
        let heading = NetworkHeading::find(&head);
        let columns = Columns::detect(&heading, rows.clone())?;
        let mut ranges = Vec::new();
        let mut per_column = [0_usize; MAX_COLUMNS];
        for row in rows {
            let row = row?;
            let (range, column) =
                parse_row(&row, columns).map_err(|why| format!("line {}: {why}", row.line))?;
            check_network_count(ranges.len())?;
            ranges.push(range);
            count_countries(&row, column, &mut per_column);
        }
        if ranges.is_empty() {
            return Err("has no network".to_owned());
        }
        // `deny_countries` admits clients of unknown countries, so such a table would switch it off.
        let [expected, later @ ..] = per_column;
        let is_in_doubt = heading.country.is_none() && later.iter().any(|count| *count > expected);
        if expected == 0 || is_in_doubt {
            let rule = "must have the country right after the network, such as 192.0.2.0/24,DE, or \
                        in a column named country";
            return Err(format!("{rule}: {expected} of {} lines do", ranges.len()));
        }
        Ok(Self::from_ranges(ranges))
    }

    fn from_ranges(mut ranges: Vec<IpRange>) -> Self {
        // Among ranges with the same start, the widest sorts first, so that nested ones override
        // it.
        ranges.sort_by_key(|(first, last, _)| (*first, u128::MAX - last));
        let mut boundaries = Vec::<(u128, Option<Country>)>::new();
        let mut enclosing = Vec::<IpRange>::new();
        // After a network ends, the innermost network that is still open applies again.
        let close = |enclosing: &mut Vec<IpRange>, until: u128, boundaries: &mut Vec<_>| loop {
            let ended = enclosing.iter().enumerate().filter(|(_, (_, last, _))| *last < until);
            let Some((at, _)) = ended.min_by_key(|(_, (_, last, _))| *last) else { return };
            let (_, last, _) = enclosing.remove(at);
            boundaries.push((last + 1, enclosing.last().and_then(|(_, _, country)| *country)));
        };
        for range in ranges {
            close(&mut enclosing, range.0, &mut boundaries);
            boundaries.push((range.0, range.2));
            enclosing.push(range);
        }
        close(&mut enclosing, u128::MAX, &mut boundaries);
        // Of several boundaries at one address, the last one wins.
        boundaries.reverse();
        boundaries.dedup_by_key(|(start, _)| *start);
        boundaries.reverse();
        let (starts, countries): (Vec<_>, Vec<_>) = boundaries.into_iter().unzip();
        Self { starts: starts.into(), countries: countries.into() }
    }

    /// The country of an address, if the table has it.
    pub fn lookup(&self, address: IpAddr) -> Option<Country> {
        let after = self.starts.partition_point(|start| *start <= address_bits(address));
        *self.countries.get(after.checked_sub(1)?)?
    }

    /// The number of address ranges.
    pub fn len(&self) -> usize {
        self.starts.len()
    }

    /// Whether the table has no ranges.
    pub fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }
}

#[derive(Clone, Copy)]
struct Columns {
    network: usize,
    /// `None`: a range ends in the column after `network`.
    last_address: Option<usize>,
    /// `None`: right after the network.
    country: Option<usize>,
}

impl Columns {
    fn detect(heading: &NetworkHeading<'_>, rows: Rows<'_>) -> Result<Self, String> {
        let first = rows.clone().next().transpose()?;
        let network = heading.network.or_else(|| find_network(first.as_ref()?)).unwrap_or(0);
        let mut columns =
            Self { network, last_address: heading.last_address, country: heading.country };
        if columns.country.is_some() {
            return Ok(columns);
        }
        if network > 0 {
            columns.country = Self::guess_country(rows)?;
        }
        // AF, AS, NA and SA are also countries.
        let guessed = first.and_then(|row| parse_row(&row, columns).ok());
        if let Some((row, (_, column))) = heading.row.zip(guessed)
            && normalize_name(row.cell(column)).starts_with("continent")
        {
            return Err(format!("line {}: has continents, but no column named country", row.line));
        }
        Ok(columns)
    }

    /// The column that has the most codes.
    fn guess_country(rows: Rows<'_>) -> Result<Option<usize>, String> {
        let mut counts = [0; MAX_COLUMNS];
        for row in rows {
            count_countries(&row?, 0, &mut counts);
        }
        let max = counts.iter().max();
        let mut best = (0..MAX_COLUMNS).filter(|column| counts.get(*column) == max);
        let country = best.next();
        if best.next().is_some() {
            return Err("must have one column of country codes, such as DE,192.0.2.0/24".to_owned());
        }
        Ok(country)
    }
}

/// Counts the country codes of `row` for each column, from `first` on.
fn count_countries(row: &Row, first: usize, counts: &mut [usize; MAX_COLUMNS]) {
    for (count, code) in counts.iter_mut().zip(row.cells.iter().skip(first)) {
        *count += usize::from(code.len() == 2 && Country::from_code(code).is_some());
    }
}

/// Parses a network, or a range from `first` to `last`. Also returns the number of cells used.
fn parse_range(first: &str, last: &str) -> Option<(u128, u128, usize)> {
    if let Ok(start) = first.parse::<IpAddr>()
        && let Ok(end) = last.parse::<IpAddr>()
    {
        return (start.is_ipv4() == end.is_ipv4())
            .then(|| (address_bits(start), address_bits(end), 2));
    }
    let network = first.parse::<Network>().ok()?;
    let (start, end) = network.bounds();
    Some((address_bits(start), address_bits(end), 1))
}

/// The column of the range in `row`, even of an invalid one. `None` for a title or heading.
fn find_network(row: &Row) -> Option<usize> {
    let is_address = |cell: &String| {
        let address = cell.split('/').next().unwrap_or_default();
        let is_dotted = address.split('.').filter(|part| part.parse::<u32>().is_ok()).count() == 4;
        is_dotted || address.parse::<IpAddr>().is_ok()
    };
    let first = row.cell(0).trim_start_matches(|c: char| !c.is_alphanumeric() && c != ':');
    let is_first = first.starts_with(|c: char| c.is_ascii_digit())
        || first.matches(':').count() > 1 && !first.contains(' ');
    row.cells.iter().position(is_address).or(is_first.then_some(0))
}

/// Parses the range in a row, and returns it with the column of its country.
fn parse_row(row: &Row, columns: Columns) -> Result<(IpRange, usize), String> {
    let expected = "must be a network and a country, such as 192.0.2.0/24,DE";
    let end = columns.last_address.unwrap_or(columns.network + 1);
    let range = parse_range(row.cell(columns.network), row.cell(end));
    let (first, last, width) = range.ok_or(expected)?;
    // Below `network,country`, a range takes one column more.
    let column = columns.country.filter(|column| *column != end).unwrap_or(columns.network + width);
    if last < first {
        return Err("the last address must not be before the first one".to_owned());
    }
    // Tables use a code such as ZZ for networks without a country.
    let code = row.cell(column);
    let is_code = code.len() == 2 && code.bytes().all(|letter| letter.is_ascii_alphabetic());
    if is_code || code.is_empty() || code == "-" {
        Ok(((first, last, Country::from_code(code)), column))
    } else {
        Err(format!(
            "{:?} is not a country code, such as DE",
            code.chars().take(60).collect::<String>()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(table: &GeoIpTable, address: &str) -> Option<String> {
        table.lookup(address.parse().unwrap()).map(|country| country.as_str().to_owned())
    }

    #[test]
    fn the_smallest_network_counts() {
        let text = "network,country\n10.0.0.0/8,DE\n10.1.0.0/16,fr\n10.1.2.0/24,ZZ\n\
                    2001:db8::/32,JP\n192.0.2.0,192.0.2.9,US\n10.1.0.0/17,CH\n";
        let table = GeoIpTable::parse(text).unwrap();
        let rows = [
            ("9.255.255.255", None),
            ("10.0.0.0", Some("DE")),
            ("10.1.0.0", Some("CH")),
            ("10.1.2.3", None),
            ("10.1.3.0", Some("CH")),
            ("10.1.128.0", Some("FR")),
            ("10.2.0.0", Some("DE")),
            ("11.0.0.0", None),
            ("192.0.2.9", Some("US")),
            ("192.0.2.10", None),
            ("::ffff:10.0.0.1", Some("DE")),
            ("2001:db8::1", Some("JP")),
            ("2001:db9::1", None),
        ];
        for (address, want) in rows {
            assert_eq!(found(&table, address).as_deref(), want, "{address}");
        }
    }

    #[test]
    fn other_columns_may_come_before_the_network() {
        let tables = [
            "DE,10.0.0.0/8\nUS,11.0.0.0/8",
            "Countries\ncountry;network\nDE;10.0.0.0/8;\nUS;11.0.0.0/8;",
            "DE,Germany,10.0.0.0,10.0.0.9\nUS,USA,11.0.0.0,11.0.0.9",
            "EU,DE,10.0.0.0/8\nNA,US,11.0.0.0/8",
            "1,10.0.0.0/8,DE\n2,11.0.0.0/8,US",
            "network,registered_country,country\n10.0.0.0/8,FR,DE\n11.0.0.0/8,FR,US",
            "network,country,country_code\n,name,ISO\n10.0.0.0/8,Germany,DE\n11.0.0.0/8,USA,US",
            "continent,country,network\nAS,DE,10.0.0.0/8\nNA,US,11.0.0.0/8",
            "gateway,network,country\n11.0.0.1,10.0.0.0/8,DE\n10.0.0.1,11.0.0.0/8,US",
            "End IP;Country;Start IP\n10.0.0.9;DE;10.0.0.0\n11.0.0.9;US;11.0.0.0",
        ];
        for text in tables {
            let table = GeoIpTable::parse(text).unwrap();
            let countries = ["10.0.0.1", "11.0.0.1"].map(|address| found(&table, address).unwrap());
            assert_eq!(countries, ["DE", "US"], "{text}");
        }
    }

    #[test]
    fn errors_name_the_line() {
        let rows = [
            ("", "has no network"),
            ("network,continent\n10.0.0.0/8,NA", "line 1: has continents, but no column named"),
            ("NA,US,11.0.0.0/8", "must have one column of country codes"),
            ("Germany,10.0.0.0/8", "must have one column of country codes"),
            ("DE,300.0.0.0/8\nFR,11.0.0.0/8", "line 1: must be a network and a country"),
            ("10.0.0.0/8,\n11.0.0.0/8", "must have the country right after the network"),
            ("10.0.0.0/8,,DE", "must have the country right after the network"),
            ("10.0.0.0/8,EU,DE\n11.0.0.0/8,NA,US", "must have the country right after the network"),
            ("10.0.0.0/8,DE\nx,DE", "line 2: must be a network and a country"),
            ("fd00::1/8,DE\n10.0.0.0/8,DE", "line 1: must be a network and a country"),
            ("10.0.0.0/8,DE,\"x\n11.0.0.0/8,FR", "line 1: a quote (\") is not closed"),
            ("10.0.0.1/8,DE", "line 1: must be a network and a country"),
            ("10.0.0.0/8,Germany", "line 1: \"Germany\" is not a country code"),
            ("10.0.0.9,10.0.0.1,DE", "line 1: the last address must not be before"),
            ("10.0.0.9,::1,DE", "line 1: must be a network"),
        ];
        for (text, want) in rows {
            let why = GeoIpTable::parse(text).unwrap_err();
            assert!(why.starts_with(want), "{text}: {why}");
        }
    }

    proptest::proptest! {
        #[test]
        fn tables_find_what_a_search_through_all_networks_finds(
            networks in proptest::collection::vec((0_u8..=255, 24_u8..=32, 0_usize..3), 1..12),
        ) {
            let codes = ["DE", "FR", "JP"];
            let lines = networks.iter().map(|(last, length, code)| {
                let mask = u8::MAX.checked_shl(32 - u32::from(*length)).unwrap_or(0);
                (last & mask, *length, codes[*code])
            });
            let mut lines: Vec<_> = lines.collect();
            lines.sort();
            lines.dedup_by_key(|(first, length, _)| (*first, *length));
            let text: String =
                lines.iter().map(|(first, length, code)| format!("192.0.2.{first}/{length},{code}\n")).collect();
            let table = GeoIpTable::parse(&text).unwrap();
            for last in 0..=255_u8 {
                let address: IpAddr = [192, 0, 2, last].into();
                let of = |(first, length, _): &&(u8, u8, &str)| {
                    format!("192.0.2.{first}/{length}").parse::<Network>().unwrap().contains(address)
                };
                let want = lines.iter().filter(of).max_by_key(|(_, length, _)| *length);
                let want = want.and_then(|(_, _, code)| Country::from_code(code));
                proptest::prop_assert_eq!(table.lookup(address), want, "{} in {}", last, text);
            }
        }
    }
}
