//! Built-in presets for applications: site files and their site tests.

use std::str::FromStr;

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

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
