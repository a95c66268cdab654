//! Built-in presets for applications: site files and their site tests.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::LazyLock;

use regex::bytes::Regex;
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

use crate::site_rule::SiteRule;

/// A site file for an application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Preset {
    /// `WordPress`, also with `WooCommerce`.
    Wordpress,
    /// Drupal.
    Drupal,
    /// Django, also with Wagtail.
    Django,
    /// Next.js.
    Nextjs,
    /// A single-page app, built by Vite or webpack.
    Spa,
}

/// The settings that all presets share.
pub(crate) const COMMON: &str = include_str!("../presets/common.toml");

/// The rule that keeps health checks out of the cache, in every preset and every file of `tune`.
pub const HEALTH_CHECKS: &str = include_str!("../presets/health-checks.toml");

static HEALTH_CHECK_PATHS: LazyLock<Vec<Regex>> = LazyLock::new(|| {
    let file: BTreeMap<String, Vec<SiteRule>> =
        toml::from_str(HEALTH_CHECKS).expect("a test reads every preset");
    let patterns = file.values().flatten().flat_map(|rule| &rule.when.path_regex);
    patterns.map(|pattern| pattern.compile(true)).collect()
});

/// Whether [`HEALTH_CHECKS`] lists `path`.
pub fn is_health_check(path: &str) -> bool {
    HEALTH_CHECK_PATHS.iter().any(|regex| regex.is_match(path.as_bytes()))
}

macro_rules! files {
    ($name:literal) => {
        [
            $name,
            include_str!(concat!("../presets/", $name, ".toml")),
            include_str!(concat!("../presets/", $name, ".test.toml")),
        ]
    };
}

impl Preset {
    /// All presets.
    pub const ALL: [Self; 5] =
        [Self::Wordpress, Self::Drupal, Self::Django, Self::Nextjs, Self::Spa];

    const fn list_texts(self) -> [&'static str; 3] {
        match self {
            Self::Wordpress => files!("wordpress"),
            Self::Drupal => files!("drupal"),
            Self::Django => files!("django"),
            Self::Nextjs => files!("nextjs"),
            Self::Spa => files!("spa"),
        }
    }

    /// The preset's name in files and command-line options.
    pub const fn name(self) -> &'static str {
        self.list_texts()[0]
    }

    pub(crate) const fn site_file(self) -> &'static str {
        self.list_texts()[1]
    }

    /// The content of the preset's file for `meridian site test`.
    pub const fn test_file(self) -> &'static str {
        self.list_texts()[2]
    }
}

impl FromStr for Preset {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Self::deserialize(StrDeserializer::new(&text.to_ascii_lowercase().replace('.', "")))
    }
}
