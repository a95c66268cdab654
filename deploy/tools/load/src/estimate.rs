//! The edges' own estimates of their hit ratio with other sizes of memory and disk, based on a sample
//! of their requests.

use meridian_control_wire::edge_status::EdgeStatus;
use serde::{Deserialize, Serialize};

use crate::options::Options;
use crate::upstream_counts::fetch_edge_status;

/// Estimated hit ratios for multiples of the current size.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Estimate {
    /// With half the size.
    pub half: f64,
    /// With twice the size.
    pub twice: f64,
    /// With four times the size.
    pub four_times: f64,
}

/// Fetches the estimates for memory and for disk, each averaged over all edges. `None` if any edge
/// has no estimate.
pub(crate) async fn fetch_estimates(options: &Options) -> [Option<Estimate>; 2] {
    let mut statuses = Vec::new();
    for edge in options.regions.iter().flat_map(|region| &region.edges) {
        let Some(admin) = &edge.admin else { return [None; 2] };
        let Ok(status) = fetch_edge_status(admin).await else { return [None; 2] };
        statuses.push(status);
    }
    let for_memory = |edge: &EdgeStatus, factor: f64| {
        let found = edge.hit_ratio_estimates.iter().find(|entry| entry.memory == factor);
        found.map(|entry| entry.hit_ratio)
    };
    let for_disk = |edge: &EdgeStatus, factor: f64| {
        let found = edge.disk_hit_ratio_estimates.iter().find(|entry| entry.disk == factor);
        found.map(|entry| entry.hit_ratio)
    };
    [average(&statuses, for_memory), average(&statuses, for_disk)]
}

fn average(
    edges: &[EdgeStatus],
    get: impl Fn(&EdgeStatus, f64) -> Option<f64>,
) -> Option<Estimate> {
    let times = |times: f64| -> Option<f64> {
        let ratios: Option<Vec<f64>> = edges.iter().map(|edge| get(edge, times)).collect();
        ratios.map(|ratios| ratios.iter().sum::<f64>() / edges.len() as f64)
    };
    Some(Estimate { half: times(0.5)?, twice: times(2.0)?, four_times: times(4.0)? })
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::edge_status::{EdgeStatus, HitRatioEstimate};

    use super::{Estimate, average};

    #[test]
    fn averages_only_what_all_edges_estimate() {
        let edge = |ratios: &[f64]| EdgeStatus {
            hit_ratio_estimates: [0.5, 1.0, 2.0, 4.0]
                .into_iter()
                .zip(ratios)
                .map(|(memory, ratio)| HitRatioEstimate { memory, hit_ratio: *ratio })
                .collect(),
            ..EdgeStatus::default()
        };
        let of = |edge: &EdgeStatus, times: f64| {
            let found = edge.hit_ratio_estimates.iter().find(|one| one.memory == times);
            found.map(|one| one.hit_ratio)
        };
        let both = [edge(&[0.25, 0.5, 0.5, 1.0]), edge(&[0.75, 0.5, 1.0, 1.0])];
        let want = Estimate { half: 0.5, twice: 0.75, four_times: 1.0 };
        assert_eq!(average(&both, of), Some(want));
        assert_eq!(average(&[edge(&[0.25, 0.5, 0.5, 1.0]), edge(&[])], of), None);
    }
}
