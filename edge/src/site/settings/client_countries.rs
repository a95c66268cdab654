//! The countries of clients: from a field that a trusted proxy sets, or from a table in a file (`[geoip]`).
//!
//! The file is read again when it changes. If it cannot be used then, the last good table stays.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use http::HeaderMap;
use http::header::HeaderName;
use meridian_config::edge::geoip::GeoIp as Config;
use meridian_config::text::text_in;
use meridian_edge_access::countries::{Countries, Country};
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::error::RunError;

/// Limit of the file: the largest public table has a tenth of it.
const LARGEST: u64 = 256 << 20;

/// See the module.
#[derive(Default)]
pub(crate) struct ClientCountries {
    field: Option<HeaderName>,
    file: Option<PathBuf>,
    table: ArcSwap<Countries>,
    /// When the file was last changed, and its length.
    seen: Mutex<Option<(SystemTime, u64)>>,
    /// Why the file is not in use.
    error: Mutex<Option<String>>,
}

impl ClientCountries {
    /// Blocks.
    ///
    /// # Errors
    /// If the file cannot be used.
    pub(crate) fn open(config: &Config) -> Result<Self, RunError> {
        let field = config.header.as_ref().and_then(|name| name.parse().ok());
        let countries = Self { field, file: config.file.clone(), ..Self::default() };
        match countries.read() {
            Err(why) => {
                let file = config.file.clone().unwrap_or_default();
                Err(RunError::Countries { file, why })
            }
            Ok(_) => Ok(countries),
        }
    }

    /// Whether trusted proxies send the country in this header.
    pub(crate) fn is_header(&self, name: &HeaderName) -> bool {
        self.field.as_ref() == Some(name)
    }

    /// Whether there is a file to look at.
    pub(crate) fn have_file(&self) -> bool {
        self.file.is_some()
    }

    /// Reads the file if it has changed. Blocks.
    pub(crate) fn look(&self) {
        let Some(file) = &self.file else { return };
        match self.read() {
            Ok(false) => {}
            Ok(true) => {
                *self.error.lock() = None;
                info!(file = %file.display(), "GeoIP database reloaded");
            }
            Err(why) => {
                warn!(file = %file.display(), why, "cannot reload the GeoIP database: the previous one stays in use");
                *self.error.lock() = Some(why);
            }
        }
    }

    /// Why the current content of the file is not in use.
    pub(crate) fn last_error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Whether there was something new.
    fn read(&self) -> Result<bool, String> {
        let Some(file) = &self.file else { return Ok(false) };
        // A file that returns is read again, even if it has not changed.
        let found = file.metadata().inspect_err(|_| *self.seen.lock() = None);
        let found = found.map_err(|error| error.to_string())?;
        let found = found.modified().ok().map(|changed| (changed, found.len()));
        let mut seen = self.seen.lock();
        if found.is_some() && *seen == found {
            return Ok(false);
        }
        *seen = found; // a file with an error is reported once
        let text = text_in(file, LARGEST).map_err(|error| error.to_string())?;
        self.table.store(Countries::read(&text)?.into());
        Ok(true)
    }

    /// The country of a client, if it is known. `is_trusted`: whether the fields are those of a trusted proxy.
    pub(crate) fn of(
        &self,
        fields: &HeaderMap,
        is_trusted: bool,
        address: IpAddr,
    ) -> Option<Country> {
        let said = self.field.as_ref().filter(|_| is_trusted).and_then(|name| fields.get(name));
        let said = said.and_then(|code| Country::of(code.to_str().ok()?.trim()));
        said.or_else(|| self.table.load().of_address(address))
    }
}
