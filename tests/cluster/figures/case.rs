//! Clusters with shields, drains and cuts, and how a seed selects them.

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::ScriptedOrigin;
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// The first has the origin and the replica, so it is never cut off.
const REGIONS: [&str; 3] = ["iad", "fra", "nrt"];

#[derive(Debug)]
pub(super) struct Case {
    pub(super) regions: &'static [&'static str],
    edges: usize,
    pub(super) has_region_cache: bool,
    shield: Option<&'static str>,
    drain: Option<Drain>,
    cut: Option<Cut>,
    /// For the traffic.
    pub(super) seed: u64,
}

#[derive(Debug, Clone, Copy)]
enum Drain {
    Region(&'static str),
    /// The first edge of this region.
    Edge(&'static str),
}

/// What the edges of a region cannot reach.
#[derive(Debug, Clone, Copy)]
enum Cut {
    Shield(&'static str),
    Control(&'static str),
    /// The region is drained, too.
    Everything(&'static str),
}

impl Case {
    /// With any seed, the first three have a shield, two edges in a region, both drains and two cuts.
    /// Only the full size has a third region, or a second edge where the drain does not need one.
    pub(super) fn generate(seed: u64, number: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed.wrapping_mul(1_000_003).wrapping_add(number));
        let kind = number % 3;
        let regions = &REGIONS[..random.random_range(2..=choose_size(2, 3))];
        let edges = if kind == 1 { 2 } else { random.random_range(1..=choose_size(1, 2)) };
        let any = *regions.choose(&mut random).unwrap();
        let remote = *regions[1..].choose(&mut random).unwrap();
        let mut shield = random.random_bool(0.6).then(|| *regions.choose(&mut random).unwrap());
        let (drain, cut) = match kind {
            0 => (Drain::Region(any), random.random_bool(0.7).then_some(Cut::Control(remote))),
            1 => {
                shield = shield.filter(|shield| *shield != remote).or(Some(regions[0]));
                (Drain::Edge(any), Some(Cut::Shield(remote)))
            }
            _ => (Drain::Region(remote), Some(Cut::Everything(remote))),
        };
        let drain = (kind == 2 || number < 3 || random.random_bool(0.6)).then_some(drain);
        let has_region_cache = edges > 1 && (number == 1 || random.random_bool(0.7));
        Self { regions, edges, has_region_cache, shield, drain, cut, seed: random.random() }
    }

    pub(super) async fn start_cluster(&self, origin: &ScriptedOrigin) -> Cluster {
        let region_cache = if self.has_region_cache { "yes" } else { "no" };
        let mut line = format!("{} --regions {}", origin.url(), self.regions.join(","));
        if self.edges > 1 {
            line += &format!(" --edges {} --region-cache {region_cache}", self.edges);
        }
        line.extend(self.shield.map(|region| format!(" --shield {region}")));
        Cluster::start(&Vec::from_iter(line.split(' '))).await
    }

    /// Drains and cuts, and waits until the front door follows the drain.
    pub(super) async fn apply_faults(&self, cluster: &Cluster) {
        if let Some(drain) = self.drain {
            let (Drain::Region(region) | Drain::Edge(region)) = drain;
            match drain {
                Drain::Region(_) => cluster.run_ok(&["region", region, "drain"]).await,
                Drain::Edge(_) => cluster.run_ok(&["node", "drain", &format!("{region}-1")]).await,
            };
            wait_for_drain(cluster, region, |edge| self.is_drained(edge)).await;
        }
        match self.cut {
            Some(Cut::Shield(region)) => {
                for edge in self.list_edges(region) {
                    for shield in self.list_edges(self.shield.unwrap()) {
                        cluster.net(&["cut", &edge, &shield]).await;
                    }
                }
            }
            Some(Cut::Control(region)) => cluster.net(&["cut", region, "control"]).await,
            Some(Cut::Everything(region)) => cluster.net(&["cut", region, "rest"]).await,
            None => {}
        }
    }

    fn list_edges(&self, region: &str) -> Vec<String> {
        (1..=self.edges).map(|number| format!("{region}-{number}")).collect()
    }

    pub(super) fn is_drained(&self, edge: &str) -> bool {
        match self.drain {
            Some(Drain::Region(region)) => edge.starts_with(region),
            Some(Drain::Edge(region)) => edge == format!("{region}-1"),
            None => false,
        }
    }

    /// Whether the edges of `region` can get pages.
    pub(super) fn is_connected(&self, region: &str) -> bool {
        !matches!(self.cut, Some(Cut::Everything(isolated)) if isolated == region)
    }
}

/// Waits until the front door redirects no client of `region` to a drained edge.
pub(super) async fn wait_for_drain(
    cluster: &Cluster,
    region: &str,
    is_drained: impl Fn(&str) -> bool,
) {
    let file = cluster.file();
    let drained = Vec::from_iter(file.edges.iter().filter(|edge| is_drained(&edge.name)));
    eventually("the front door follows the drain", WAIT_TIMEOUT, async || {
        // The path selects the edge within the region.
        for path in 0..20 {
            let reply = Client::get(&format!("{}/{path}?meridian-from={region}", file.front)).await;
            let location = reply.header("location").unwrap_or_default();
            if drained.iter().any(|edge| location.starts_with(&format!("{}/", edge.url))) {
                return None;
            }
        }
        Some(())
    })
    .await;
}
