//! Assigns requests to regions and to their edges.

use meridian_config::units::Region;

use crate::error::LoadError;
use crate::hash::hash;
use crate::options::RegionTarget;
use crate::region_shares::RegionShares;

/// Maps requests to the indexes of a region and an edge.
#[derive(Debug)]
pub(crate) struct Placement {
    regions: Vec<RegionShare>,
}

#[derive(Debug)]
struct RegionShare {
    name: Region,
    /// Upper end of this region's part of `0..1`.
    until: f64,
    edges: Vec<String>,
}

impl Placement {
    pub(crate) fn new(regions: &[RegionTarget], shares: &RegionShares) -> Result<Self, LoadError> {
        let is_known = |name: &Region| regions.iter().any(|region| region.name == *name);
        if let Some((unknown, _)) = shares.iter().find(|(name, _)| !is_known(name)) {
            return Err(LoadError::options(format!(
                "a share is given for region {unknown}, which is not one of {}",
                join_names(regions.iter().map(|region| &region.name))
            )));
        }
        let share_of = |name: &Region| match shares.iter().find(|(candidate, _)| *candidate == name)
        {
            Some((_, share)) => share,
            None if shares.is_empty() => 1.0,
            None => 0.0,
        };
        let sum: f64 = regions.iter().map(|region| share_of(&region.name)).sum();
        let mut until = 0.0;
        let entries = regions.iter().map(|region| {
            until += share_of(&region.name) / sum;
            let edges = region.edges.iter().map(|edge| edge.name.to_string()).collect();
            RegionShare { name: region.name.clone(), until, edges }
        });
        Ok(Self { regions: entries.collect() })
    }

    pub(crate) fn region_count(&self) -> usize {
        self.regions.len()
    }

    /// The region at `point` in `0..1`.
    pub(crate) fn region_at(&self, point: f64) -> usize {
        let found = self.regions.iter().position(|entry| point < entry.until);
        // Rounding may leave a gap before 1, which belongs to the last region with a share.
        found.unwrap_or_else(|| {
            let mut last = 0;
            let mut end = 0.0;
            for (index, entry) in self.regions.iter().enumerate() {
                if entry.until > end {
                    (last, end) = (index, entry.until);
                }
            }
            last
        })
    }

    /// The region of a client, chosen by its hash.
    pub(crate) fn region_for_client(&self, client: &str) -> usize {
        self.region_at(hash(client) as f64 / u64::MAX as f64)
    }

    /// The region with this name; the error lists the known ones.
    pub(crate) fn find_region(&self, name: &str) -> Result<usize, String> {
        self.regions.iter().position(|entry| entry.name.as_str() == name).ok_or_else(|| {
            let names = join_names(self.regions.iter().map(|entry| &entry.name));
            format!("region {name:?} is not one of {names}")
        })
    }

    /// Selects the edge for a path by rendezvous hashing: a path always uses the same edge, and
    /// paths are spread evenly.
    pub(crate) fn select_edge(&self, region: usize, path: u64) -> usize {
        let edges = self.regions.get(region).map(|entry| entry.edges.as_slice());
        match edges.unwrap_or_default() {
            [] | [_] => 0,
            several => {
                let ranked = several.iter().enumerate();
                ranked.max_by_key(|(_, name)| hash(&(name, path))).map_or(0, |(index, _)| index)
            }
        }
    }
}

fn join_names<'a>(names: impl Iterator<Item = &'a Region>) -> String {
    names.map(Region::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::Placement;
    use crate::options::{EdgeTarget, RegionTarget};
    use crate::region_shares::RegionShares;

    fn region(name: &str, edges: usize) -> RegionTarget {
        let edge = |at: usize| EdgeTarget {
            name: format!("{name}-{at}").parse().unwrap(),
            url: "http://127.0.0.1:1".parse().unwrap(),
            admin: None,
        };
        RegionTarget { name: name.parse().unwrap(), edges: (1..=edges).map(edge).collect() }
    }

    fn three() -> Vec<RegionTarget> {
        vec![region("fra", 1), region("iad", 3), region("nrt", 1)]
    }

    #[test]
    fn regions_get_their_shares() {
        let rows = [
            ("", [3334, 3333, 3333]),
            ("fra=2,iad=1,nrt=1", [5000, 2500, 2500]),
            ("nrt=7", [0, 0, 10_000]),
            ("fra=0.1,nrt=0.3", [2500, 0, 7500]),
        ];
        for (text, want) in rows {
            let shares =
                if text.is_empty() { RegionShares::default() } else { text.parse().unwrap() };
            let spread = Placement::new(&three(), &shares).unwrap();
            let mut found = [0_i32; 3];
            for step in 0..10_000 {
                found[spread.region_at(f64::from(step) / 10_000.0)] += 1;
            }
            let near = found.iter().zip(want).all(|(found, want)| (found - want).abs() <= 1);
            assert!(near, "{text}: {found:?}, not {want:?}");
        }
    }

    #[test]
    fn the_last_region_with_a_share_ends_the_range() {
        let spread = Placement::new(&three(), &"fra=1,iad=1".parse().unwrap()).unwrap();
        assert_eq!(spread.region_at(1.0), 1);
    }

    #[test]
    fn shares_name_existing_regions() {
        let error = Placement::new(&three(), &"sfo=1".parse().unwrap()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "a share is given for region sfo, which is not one of fra, iad, nrt"
        );
    }

    #[test]
    fn paths_stay_at_one_edge_and_spread_evenly() {
        let spread = Placement::new(&three(), &RegionShares::default()).unwrap();
        let mut found = [0_u32; 3];
        for path in 0..3_000 {
            let edge = spread.select_edge(1, path);
            assert_eq!(edge, spread.select_edge(1, path));
            found[edge] += 1;
        }
        assert!(found.iter().all(|count| (900..=1100).contains(count)), "{found:?}");
        assert_eq!(spread.select_edge(0, 17), 0);
    }

    #[test]
    fn clients_stay_in_one_region_and_spread_by_share() {
        let spread = Placement::new(&three(), &"fra=3,nrt=1".parse().unwrap()).unwrap();
        let mut found = [0_u32; 3];
        for client in 0..4_000 {
            let client = client.to_string();
            let at = spread.region_for_client(&client);
            assert_eq!(at, spread.region_for_client(&client));
            found[at] += 1;
        }
        assert!((2850..=3150).contains(&found[0]) && found[1] == 0, "{found:?}");
    }
}
