//! The options of the last run in a directory, as `options.json`.
//!
//! # Invariants
//! - Only the data of control replicas depends on the options: their number and consistency mode
//!   must not change. Everything else may.

use serde::{Deserialize, Serialize};

/// The saved options of a cluster directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedOptions {
    /// The format version.
    pub(crate) version: u32,
    pub(crate) regions: Vec<String>,
    pub(crate) edges: u16,
    pub(crate) replicas: u16,
    pub(crate) consistency: String,
    pub(crate) profile: String,
    pub(crate) site: String,
    /// Whether the site's main address had the fixed port. Earlier releases had no such port.
    #[serde(default)]
    pub(crate) has_fixed_port: bool,
    /// Whether the edges of a region acted as one cache. In earlier releases they did not.
    #[serde(default)]
    pub(crate) region_cache: bool,
}

/// The only field that all format versions share. Parsed first, to detect a newer version.
#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

impl SavedOptions {
    /// The format version that this program writes.
    pub(crate) const VERSION: u32 = 1;

    /// Parses the file. The error describes what is wrong with it.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err("is empty, as after a full disk: remove this file, and the data next to \
                        it is used again"
                .to_owned());
        }
        let malformed = |error: serde_json::Error| format!("is not valid: {error}");
        let Versioned { version } = serde_json::from_str(text).map_err(malformed)?;
        if version > Self::VERSION {
            return Err(format!(
                "has version {version}, from a newer meridian; this one reads version {}: use \
                 the newer one, or another directory with --dir",
                Self::VERSION
            ));
        }
        serde_json::from_str(text).map_err(malformed)
    }

    /// The flags that the data of the control replicas requires, if `requested` is incompatible
    /// with it.
    pub(crate) fn required_flags(&self, requested: &Self) -> Option<String> {
        let is_same =
            self.replicas == requested.replicas && self.consistency == requested.consistency;
        let Self { replicas, consistency, .. } = self;
        (!is_same).then(|| format!("--replicas {replicas} --consistency {consistency}"))
    }

    /// The differences between the stored options and `requested`.
    pub(crate) fn differences(&self, requested: &Self) -> String {
        let rows = [
            ("regions", self.regions.join(","), requested.regions.join(",")),
            ("edges", self.edges.to_string(), requested.edges.to_string()),
            ("replicas", self.replicas.to_string(), requested.replicas.to_string()),
            ("consistency", self.consistency.clone(), requested.consistency.clone()),
            ("profile", self.profile.clone(), requested.profile.clone()),
            ("site", self.site.clone(), requested.site.clone()),
        ];
        let list = rows.into_iter().filter(|(_, before, now)| before != now);
        let list = list.map(|(name, before, now)| format!("{name} was {before}, now {now}"));
        list.collect::<Vec<_>>().join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::SavedOptions;

    #[test]
    fn says_what_is_wrong_with_the_file() {
        let valid = r#"{"version":1,"regions":["fra"],"edges":1,"replicas":3,
            "consistency":"cp","profile":"cdn","site":"sample"}"#;
        assert_eq!(SavedOptions::parse(valid).unwrap().replicas, 3);
        assert!(!SavedOptions::parse(valid).unwrap().has_fixed_port);
        assert!(!SavedOptions::parse(valid).unwrap().region_cache);
        let rows = [
            ("", "is empty"),
            (" \n", "is empty"),
            (r#"{"version":7,"places":{}}"#, "has version 7, from a newer meridian"),
            (r#"{"version":1}"#, "missing field"),
            ("{", "is not valid"),
        ];
        for (text, want) in rows {
            let error = SavedOptions::parse(text).unwrap_err();
            assert!(error.contains(want) && !error.contains("--fresh"), "{text}: {error}");
        }
    }
}
