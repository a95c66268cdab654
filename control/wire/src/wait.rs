//! The `ack` option of a purge request: which edges its response waits for.

use std::fmt;
use std::str::FromStr;

use meridian_config::units::Region;

/// Which edges must have applied a purge before the response is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PurgeWait {
    /// No edge: respond as soon as the purge is durable.
    None,
    /// A majority of the registered edges.
    Quorum,
    /// Every registered edge of a region.
    Region(Region),
    /// Every registered edge.
    Effective,
}

impl PurgeWait {
    /// The accepted values, each with its help text.
    pub const HELP: [(&'static str, &'static str); 4] = [
        ("none", "the purge is durable; edges apply it within milliseconds"),
        ("quorum", "a majority of the edges has applied it"),
        ("region:fra", "every edge of that region has applied it"),
        ("effective", "every edge has applied it: new requests never get purged content"),
    ];
}

impl FromStr for PurgeWait {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("region:")) {
            ("none", _) => Ok(Self::None),
            ("quorum", _) => Ok(Self::Quorum),
            ("effective", _) => Ok(Self::Effective),
            (_, Some(region)) => {
                region.parse().map(Self::Region).map_err(|rule| format!("the region {rule}"))
            }
            (_, None) => Err("must be none, quorum, region:R or effective".to_owned()),
        }
    }
}

impl fmt::Display for PurgeWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::Quorum => f.write_str("quorum"),
            Self::Region(region) => write!(f, "region:{region}"),
            Self::Effective => f.write_str("effective"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PurgeWait;

    #[test]
    fn forms_round_trip_and_are_explained() {
        for (text, _) in PurgeWait::HELP {
            let wait: PurgeWait = text.parse().unwrap();
            assert_eq!(wait.to_string(), text);
        }
        for text in ["all", "region", "region:", "Quorum", ""] {
            assert!(text.parse::<PurgeWait>().is_err(), "{text:?}");
        }
    }
}
