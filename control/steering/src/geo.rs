//! Databases in MaxMind's format, with the locations of cities or countries.
//!
//! # Invariants
//! - A database is read once at startup and limited in size. One without locations is refused.
//! - Coordinates of a database are checked: an impossible one is ignored.

use std::fmt;
use std::fs::File;
use std::io::BufRead;
use std::net::IpAddr;
use std::path::Path;

use maxminddb::PathElement::Key;
use maxminddb::{LookupResult, PathElement, Reader, WithinOptions, path};
use meridian_config::countries::country_location;
use meridian_config::shared::Location;
use meridian_config::text::{Input, decompress, read_bytes};
use meridian_control_node::error::NodeError;

/// Max file size; the largest commercial databases are a quarter of this.
pub(crate) const MAX_FILE_SIZE: u64 = 1 << 30;

/// The offset and the magic bytes of a tar archive.
const TAR_MAGIC: (usize, &[u8]) = (257, b"ustar");

/// Starts the metadata, which is at the end of a database.
const METADATA_MARKER: &[u8] = b"\xab\xcd\xefMaxMind.com";
const MAX_METADATA_SIZE: usize = 128 << 10;

/// The paths of the country code in a record, for MaxMind's databases and for flat ones.
const COUNTRY_PATHS: [&[PathElement<'_>]; 4] = [
    &[Key("country"), Key("iso_code")],
    &[Key("registered_country"), Key("iso_code")],
    &[Key("country_code")],
    &[Key("country")],
];

fn open_database_file(file: &Path) -> Result<Input<'static>, String> {
    File::open(file).and_then(decompress).map_err(|error| error.to_string())
}

fn read_database_file(file: &Path) -> Result<Vec<u8>, String> {
    let size = file.metadata().map_err(|error| error.to_string())?.len();
    let bytes = read_bytes(open_database_file(file)?, size, MAX_FILE_SIZE)
        .map_err(|error| error.to_string())?;
    let (offset, magic) = TAR_MAGIC;
    if bytes.get(offset..).is_some_and(|rest| rest.starts_with(magic)) {
        return Err("is an archive: unpack it, and name the .mmdb file in it".to_owned());
    }
    Ok(bytes)
}

/// A database with the location of the city or country of each address.
pub struct GeoDatabase(Reader<Vec<u8>>);

impl fmt::Debug for GeoDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GeoDatabase").field(&self.0.metadata().database_type).finish()
    }
}

impl GeoDatabase {
    /// Reads `file`. Blocks.
    pub(crate) fn read(file: &Path) -> Result<Self, NodeError> {
        let to_error = |why: String| NodeError::LocationFile { file: file.to_owned(), why };
        let bytes = read_database_file(file).map_err(to_error)?;
        let lack = "neither coordinates nor countries";
        Self::parse(bytes, |record| record_location(record).is_some(), lack).map_err(to_error)
    }

    /// Reads `file` for [`Self::find_country`]. `None` if it has another format. Blocks.
    ///
    /// # Errors
    /// If it is unreadable or damaged, or has no countries.
    pub fn read_countries(file: &Path) -> Result<Option<Self>, String> {
        // A database starts with small binary numbers. Text has its own, lower size limit.
        if open_database_file(file)?.fill_buf().is_ok_and(|start| !start.contains(&0)) {
            return Ok(None);
        }
        let bytes = read_database_file(file)?;
        let mut end = bytes.windows(METADATA_MARKER.len()).rev().take(MAX_METADATA_SIZE);
        if !end.any(|window| window == METADATA_MARKER) {
            return Ok(None);
        }
        Self::parse(bytes, |record| record_country(record).is_some(), "no countries").map(Some)
    }

    /// Rejects a database without a useful record, and says that it has `lack`.
    fn parse(
        bytes: Vec<u8>,
        is_useful: fn(&LookupResult<'_, Vec<u8>>) -> bool,
        lack: &str,
    ) -> Result<Self, String> {
        let reader = Reader::from_source(bytes).map_err(|error| error.to_string())?;
        let networks = reader.networks(WithinOptions::default());
        let mut networks = networks.map_err(|error| error.to_string())?.map_while(Result::ok);
        if !networks.any(|network| is_useful(&network)) {
            let kind = &reader.metadata().database_type;
            return Err(format!("has {lack}: use a database of cities or countries, not {kind}"));
        }
        Ok(Self(reader))
    }

    /// The two-letter code of the country of `address`.
    pub fn find_country(&self, address: IpAddr) -> Option<&str> {
        record_country(&self.0.lookup(address.to_canonical()).ok()?)
    }

    /// The location of `address`.
    pub(crate) fn find(&self, address: IpAddr) -> Option<Location> {
        record_location(&self.0.lookup(address).ok()?)
    }
}

/// The coordinates of a record, or else those of its country.
fn record_location(found: &LookupResult<'_, Vec<u8>>) -> Option<Location> {
    let degrees = |name| found.decode_path::<f64>(&path!["location", name]).ok()?;
    let location =
        degrees("latitude").zip(degrees("longitude")).map(|(north, east)| Location(north, east));
    location
        .filter(|location| location.is_valid())
        .or_else(|| country_location(record_country(found)?))
}

fn record_country<'d>(found: &LookupResult<'d, Vec<u8>>) -> Option<&'d str> {
    let mut codes =
        COUNTRY_PATHS.into_iter().filter_map(|path| found.decode_path::<&str>(path).ok()?);
    codes.find(|code| country_location(code).is_some())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::IpAddr;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use meridian_config::control::steering::Steering;
    use meridian_config::countries::country_location;
    use meridian_config::shared::Location;

    use super::GeoDatabase;
    use crate::client_location::PrefixMap;

    /// A map with `pairs`, already encoded, in the format of MaxMind DB 2.0.
    fn map(pairs: &[(&str, Vec<u8>)]) -> Vec<u8> {
        let mut bytes = vec![0xe0 | u8::try_from(pairs.len()).unwrap()];
        for (key, value) in pairs {
            bytes.extend(text(key));
            bytes.extend(value);
        }
        bytes
    }

    fn text(text: &str) -> Vec<u8> {
        assert!(text.len() < 29);
        let mut bytes = vec![0x40 | u8::try_from(text.len()).unwrap()];
        bytes.extend(text.as_bytes());
        bytes
    }

    fn double(value: f64) -> Vec<u8> {
        [vec![0x68], value.to_be_bytes().to_vec()].concat()
    }

    fn number(control: &[u8], value: u32) -> Vec<u8> {
        [control.to_vec(), value.to_be_bytes().to_vec()].concat()
    }

    /// A database of the type `kind` with one record, that of 128.0.0.0/1.
    fn database(kind: &str, record: &[(&str, Vec<u8>)]) -> Vec<u8> {
        let nodes = 1_u32;
        // Left: no data. Right: the first record, after 16 bytes.
        let tree = [nodes.to_be_bytes(), (nodes + 16).to_be_bytes()].concat();
        let data = map(record);
        let short = |value: u16| [vec![0xa2], value.to_be_bytes().to_vec()].concat();
        let metadata = map(&[
            ("binary_format_major_version", short(2)),
            ("binary_format_minor_version", short(0)),
            ("build_epoch", number(&[0x04, 0x02], 1)),
            ("database_type", text(kind)),
            ("description", map(&[])),
            ("ip_version", short(4)),
            ("languages", vec![0x00, 0x04]),
            ("node_count", number(&[0xc4], nodes)),
            ("record_size", short(32)),
        ]);
        [tree, vec![0; 16], data, b"\xab\xcd\xefMaxMind.com".to_vec(), metadata].concat()
    }

    fn at(latitude: f64, longitude: f64) -> (&'static str, Vec<u8>) {
        let pairs = [("latitude", double(latitude)), ("longitude", double(longitude))];
        ("location", map(&pairs))
    }

    fn code(name: &'static str, code: &str) -> (&'static str, Vec<u8>) {
        (name, map(&[("iso_code", text(code))]))
    }

    #[test]
    fn databases_locate_by_city_or_country() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("d.mmdb");
        let japan = country_location("JP");
        let rows = [
            (
                "Test-City",
                vec![at(35.7, 139.7), code("country", "DE")],
                Some(Location(35.7, 139.7)),
            ),
            ("Test-City", vec![at(35.7, 1397.0), code("country", "JP")], japan),
            ("Test-Country", vec![code("country", "JP")], japan),
            ("Test-Country", vec![code("registered_country", "JP")], japan),
            ("Flat", vec![("country", text("Japan")), ("country_code", text("JP"))], japan),
            ("Flat", vec![("country", text("JP"))], japan),
            ("Test-ASN", vec![("autonomous_system_number", number(&[0xc4], 64_496))], None),
            ("Test-Country", vec![code("country", "ZZ")], None),
        ];
        for (kind, record, want) in rows {
            let plain = database(kind, &record);
            let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
            packed.write_all(&plain).unwrap();
            for bytes in [plain, packed.finish().unwrap()] {
                std::fs::write(&file, bytes).unwrap();
                match (GeoDatabase::read(&file), want) {
                    (Ok(found), Some(_)) => {
                        assert_eq!(found.find("203.0.113.1".parse().unwrap()), want, "{record:?}");
                    }
                    (Err(error), None) => {
                        let error = error.to_string();
                        assert!(error.contains("neither coordinates nor countries"), "{error}");
                        assert!(error.contains(kind) && error.contains("d.mmdb"), "{error}");
                    }
                    (found, _) => panic!("{kind} {record:?}: {found:?}"),
                }
            }
        }
    }

    #[test]
    fn the_database_covers_addresses_without_a_prefix() {
        let folder = tempfile::tempdir().unwrap();
        let (csv, mmdb) = (folder.path().join("p.csv"), folder.path().join("d.mmdb"));
        std::fs::write(&csv, "# mine\n\n192.0.2.0/24,fra\n198.51.100.0/24, 1.5,-2\n").unwrap();
        std::fs::write(&mmdb, database("Test-City", &[at(35.7, 139.7)])).unwrap();
        let steering = Steering { prefixes: Some(csv), database: Some(mmdb), full_at: None };
        let table = PrefixMap::read(&[], &steering).unwrap();
        let rows = [
            ("192.0.2.7", Some(Location(50.03, 8.57))),
            ("198.51.100.1", Some(Location(1.5, -2.0))),
            ("203.0.113.1", Some(Location(35.7, 139.7))),
            ("10.0.0.1", None),
            ("2001:db8::1", None), // the database has only IPv4
        ];
        for (address, want) in rows {
            let found = table.find(address.parse::<IpAddr>().unwrap());
            assert_eq!(found.map(|asker| asker.location), want, "{address}");
        }
    }

    #[test]
    fn refuses_what_is_no_database() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("d.mmdb");
        assert!(GeoDatabase::read(&file).is_err());
        std::fs::write(&file, "10.0.0.0/8,fra").unwrap();
        assert!(GeoDatabase::read(&file).is_err());
        let archive = [vec![0; 257], b"ustar".to_vec(), database("Test-City", &[at(1.0, 2.0)])];
        std::fs::write(&file, archive.concat()).unwrap();
        let error = GeoDatabase::read(&file).unwrap_err().to_string();
        assert!(error.contains("unpack it"), "{error}");
    }
}
