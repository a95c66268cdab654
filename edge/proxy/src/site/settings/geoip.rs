//! The countries of clients: from a header that a trusted proxy sets, or from a GeoIP database
//! (`[geoip]`).
//!
//! The file is read again when it changes. If it is invalid then, the last good table stays.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use arc_swap::ArcSwapOption;
use http::HeaderMap;
use http::header::HeaderName;
use meridian_config::edge::geoip::GeoIp as Config;
use meridian_config::text::{TextError, read_text_file};
use meridian_control_steering::geo::GeoDatabase;
use meridian_edge_access::countries::{Country, GeoIpTable};
use meridian_edge_base::error::RunError;
use parking_lot::Mutex;
use tracing::{info, warn};

/// Max size of a table: ten times the largest public one.
const MAX_FILE_SIZE: u64 = 256 << 20;

/// The content of `geoip.file`.
enum Countries {
    Table(GeoIpTable),
    Database(Box<GeoDatabase>),
}

impl Countries {
    fn read(file: &Path) -> Result<Self, String> {
        if let Some(database) = GeoDatabase::read_countries(file)? {
            return Ok(Self::Database(database.into()));
        }
        let text = read_text_file(file, MAX_FILE_SIZE).map_err(|error| match error {
            TextError::Binary => "is neither a CSV table nor a complete .mmdb database".to_owned(),
            error => error.to_string(),
        })?;
        GeoIpTable::parse(&text).map(Self::Table)
    }

    fn lookup(&self, address: IpAddr) -> Option<Country> {
        match self {
            Self::Table(table) => table.lookup(address),
            Self::Database(database) => Country::from_code(database.find_country(address)?),
        }
    }
}

#[derive(Default)]
pub struct GeoIpResolver {
    header: Option<HeaderName>,
    file: Option<PathBuf>,
    countries: ArcSwapOption<Countries>,
    /// The modification time and size of the file at the last read.
    file_version: Mutex<Option<(SystemTime, u64)>>,
    /// Why the last reload of the file failed.
    error: Mutex<Option<String>>,
}

impl GeoIpResolver {
    /// Opens the configured database. Blocks.
    ///
    /// # Errors
    /// If the file cannot be used.
    pub(crate) fn open(config: &Config) -> Result<Self, RunError> {
        let header = config.header.as_ref().and_then(|name| name.parse().ok());
        let resolver = Self { header, file: config.file.clone(), ..Self::default() };
        match resolver.read_if_changed() {
            Err(reason) => {
                let file = config.file.clone().unwrap_or_default();
                Err(RunError::GeoIp { file, why: reason })
            }
            Ok(_) => Ok(resolver),
        }
    }

    /// Whether trusted proxies send the country in this header.
    pub(crate) fn is_header(&self, name: &HeaderName) -> bool {
        self.header.as_ref() == Some(name)
    }

    pub(crate) fn header(&self) -> Option<&HeaderName> {
        self.header.as_ref()
    }

    /// Whether a database file is configured.
    pub fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Reads the file if it has changed. Blocks.
    pub fn reload(&self) {
        let Some(file) = &self.file else { return };
        match self.read_if_changed() {
            Ok(false) => {}
            Ok(true) => {
                *self.error.lock() = None;
                info!(file = %file.display(), "GeoIP database reloaded");
            }
            Err(reason) => {
                warn!(file = %file.display(), why = reason, "cannot reload the GeoIP database: the previous one stays in use");
                *self.error.lock() = Some(reason);
            }
        }
    }

    /// Why the current content of the file is not in use.
    pub(crate) fn last_error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Returns whether a changed file was loaded.
    fn read_if_changed(&self) -> Result<bool, String> {
        let Some(file) = &self.file else { return Ok(false) };
        // A file that reappears is read again, even if it has not changed.
        let stat_result = file.metadata().inspect_err(|_| *self.file_version.lock() = None);
        let metadata = stat_result.map_err(|error| error.to_string())?;
        let version = metadata.modified().ok().map(|modified| (modified, metadata.len()));
        let mut file_version = self.file_version.lock();
        if version.is_some() && *file_version == version {
            return Ok(false);
        }
        *file_version = version; // a file with an error is reported once
        self.countries.store(Some(Countries::read(file)?.into()));
        Ok(true)
    }

    /// The country of a client, if it is known. `is_trusted`: whether the headers come from a
    /// trusted proxy.
    pub fn find_country(
        &self,
        headers: &HeaderMap,
        is_trusted: bool,
        address: IpAddr,
    ) -> Option<Country> {
        let reported =
            self.header.as_ref().filter(|_| is_trusted).and_then(|name| headers.get(name));
        let reported = reported.and_then(|code| Country::from_code(code.to_str().ok()?.trim()));
        reported.or_else(|| self.countries.load().as_ref()?.lookup(address))
    }
}
