//! Shares of traffic by region.

use std::fmt;
use std::str::FromStr;

use meridian_config::places::parse_region;
use meridian_config::units::Region;

/// Shares by region, written `fra=2,iad=1` (any scale); regions that are not named get nothing.
/// Empty: all regions get the same.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RegionShares(Vec<(Region, f64)>);

impl FromStr for RegionShares {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut shares: Vec<(Region, f64)> = Vec::new();
        for part in text.split(',') {
            let (region, share) =
                part.split_once('=').ok_or_else(|| format!("{part:?} must be region=share"))?;
            let region = parse_region(region).map_err(|rule| format!("{region:?} {rule}"))?;
            let share = share
                .parse::<f64>()
                .ok()
                .filter(|share| share.is_finite() && *share >= 0.0)
                .ok_or_else(|| format!("{part:?}: a share must be a number of at least 0"))?;
            if shares.iter().any(|(known, _)| *known == region) {
                return Err(format!("region {region} is given twice"));
            }
            shares.push((region, share));
        }
        if shares.iter().map(|(_, share)| share).sum::<f64>() <= 0.0 {
            return Err(format!("{text:?}: at least one share must be above 0"));
        }
        Ok(Self(shares))
    }
}

impl fmt::Display for RegionShares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (region, share)) in self.0.iter().enumerate() {
            write!(f, "{}{region}={share}", if index == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

impl RegionShares {
    /// The named regions with their shares.
    pub fn iter(&self) -> impl Iterator<Item = (&Region, f64)> {
        self.0.iter().map(|(region, share)| (region, *share))
    }

    /// Whether no region is named: all get the same.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::RegionShares;

    #[test]
    fn shares_round_trip_and_are_checked() {
        for text in ["fra=2,iad=1", "nrt=0.5"] {
            assert_eq!(text.parse::<RegionShares>().unwrap().to_string(), text);
        }
        for text in
            ["fra", "fra=x", "fra=-1", "fra=1,Frankfurt=2", "fra=0", "two words=1", "fra=inf"]
        {
            assert!(text.parse::<RegionShares>().is_err(), "{text}");
        }
    }
}
