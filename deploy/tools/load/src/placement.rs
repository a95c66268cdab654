//! Assigns requests to regions and to their edges.

use meridian_config::units::Region;

use crate::error::LoadError;
use crate::hash::hash;
use crate::options::RegionTarget;
use crate::region_cache::find_owner;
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
    is_one_cache: bool,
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
            RegionShare {
                name: region.name.clone(),
                until,
                edges,
                is_one_cache: region.is_one_cache(),
            }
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

    /// Selects the edge for request `number`: any edge if they act as one cache, otherwise the one
    /// that a front door prefers for `path`.
    pub(crate) fn select_edge(&self, region: usize, path: &str, seed: u64, number: u64) -> usize {
        match self.regions.get(region) {
            Some(entry) if entry.is_one_cache => select_entry(seed, number, entry.edges.len()),
            _ => self.find_owner(region, path),
        }
    }

    pub(crate) fn find_owner(&self, region: usize, path: &str) -> usize {
        self.regions.get(region).map_or(0, |entry| find_owner(&entry.edges, path))
    }
}

/// One of `edges` edges, at random but repeatably, as DNS or a load balancer would choose.
pub(crate) fn select_entry(seed: u64, number: u64, edges: usize) -> usize {
    let index = hash(&(seed, number)).checked_rem(edges as u64).unwrap_or(0);
    usize::try_from(index).unwrap_or(0)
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
            is_member: false,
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
            let edge = spread.select_edge(1, &format!("/{path}"), 1, path);
            assert_eq!(edge, spread.select_edge(1, &format!("/{path}"), 2, path + 1));
            found[edge] += 1;
        }
        assert!(found.iter().all(|count| (900..=1100).contains(count)), "{found:?}");
        assert_eq!(spread.select_edge(0, "/", 1, 17), 0);
    }

    #[test]
    fn a_path_reaches_every_member_of_a_region_cache() {
        let mut members = region("iad", 3);
        members.edges.iter_mut().for_each(|edge| edge.is_member = true);
        let spread = Placement::new(&[members], &RegionShares::default()).unwrap();
        let mut found = [0_u32; 3];
        (0..3_000).for_each(|number| found[spread.select_edge(0, "/", 1, number)] += 1);
        assert!(found.iter().all(|count| (900..=1100).contains(count)), "{found:?}");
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
