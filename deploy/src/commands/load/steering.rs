//! Finds the way on which real visitors reach the edges of a cluster.

use std::time::Duration;

use meridian_config::units::Region;
use meridian_control_wire::steering::Steering;
use meridian_load::error::LoadError;
use meridian_load::options::{Entrance, RegionTarget, SteeringTable};
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::error::CommandError;
use meridian_support::target::Target;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The cluster's front door, if its address is known. Otherwise the choice that the control plane
/// makes for front doors and DNS, which a task in `tasks` keeps up to date.
pub(super) async fn find_entrance(
    target: &Target,
    regions: &[RegionTarget],
    tasks: &mut JoinSet<()>,
) -> Result<Entrance, CommandError> {
    if let Some(cluster) = &target.cluster {
        let url = cluster.site.as_ref().unwrap_or(&cluster.front);
        let front = url.parse().map_err(|rule| LoadError::Options { rule })?;
        return Ok(Entrance::FrontDoor(front));
    }
    let control = target.control.clone();
    let regions = Vec::from_iter(regions.iter().map(|region| region.name.clone()));
    let (sender, receiver) = watch::channel(fetch_steering(&control, &regions).await?);
    tasks.spawn(async move {
        loop {
            sleep(POLL_INTERVAL).await;
            // Like a front door, keep the last state while no replica responds.
            if let Ok(table) = fetch_steering(&control, &regions).await {
                sender.send_replace(table);
            }
        }
    });
    Ok(Entrance::Steering(receiver))
}

async fn fetch_steering(
    control: &Client,
    regions: &[Region],
) -> Result<SteeringTable, ClientError> {
    let mut table = SteeringTable::new();
    for region in regions {
        let steering: Steering = control.get(&format!("/v1/steer?from={region}")).await?;
        let Some(chosen) = steering.edge else { continue };
        let edges = steering.ranking.into_iter();
        let edges = edges.filter(|edge| edge.usable && edge.region == chosen.region);
        table.insert(region.clone(), edges.map(|edge| edge.edge).collect());
    }
    Ok(table)
}
