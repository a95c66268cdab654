//! `[geoip]`: how an edge finds the country of a client.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::checks::{check_path, is_token};
use crate::role::resolve;
use crate::violation::{KeyPath, Violation};

/// GeoIP: how the edge finds the country of a client, for the `networks` of site rules.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct GeoIp {
    /// The request header in which a proxy of `accept.trusted_proxies` sends the two-letter country
    /// code.
    /// Example: `"CF-IPCountry"`
    pub header: Option<String>,
    /// A MaxMind database (`.mmdb`) of countries or cities, or a table of up to 5,000,000 lines
    /// such as `192.0.2.0/24,DE` or `192.0.2.0,192.0.2.255,DE`. A table is rejected if its column
    /// of countries is unclear. A heading can name the columns: `network`, or `start_ip` and
    /// `end_ip`, and `country_code`. A MaxMind record without `country` uses its
    /// `registered_country`. The smallest matching network wins. The file is read again when it
    /// changes.
    /// Example: `"countries.csv"`
    pub file: Option<PathBuf>,
}

impl GeoIp {
    /// Whether a header or file is configured.
    pub fn is_enabled(&self) -> bool {
        self.header.is_some() || self.file.is_some()
    }

    pub(super) fn check(
        &self,
        is_behind_proxy: bool,
        at: &KeyPath<'_>,
        errors: &mut Vec<Violation>,
    ) {
        if let Some(file) = &self.file {
            check_path(&at.key("file"), file, errors);
        }
        let Some(header) = &self.header else { return };
        let rule = if !is_token(header) {
            "must be a header name, such as \"CF-IPCountry\""
        } else if !is_behind_proxy {
            "needs a proxy in accept.trusted_proxies: otherwise any client could forge the header"
        } else {
            return;
        };
        errors.push(at.key("header").invalid(header, rule));
    }

    pub(super) fn resolve(&mut self, dir: &Path) {
        self.file.iter_mut().for_each(|file| resolve(file, dir));
    }
}
