//! `meridian site put --stages`, `status`, `promote` and `abort`.

use std::time::{Duration, Instant};

use meridian_config::units::SiteName;
use meridian_control_wire::rollout::{
    AbortRequest, PromoteRequest, Rollout, RolloutCounts, RolloutRequest, RolloutState,
    RolloutStatus,
};
use meridian_report::client::Client;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, escape_line, print_notice, write_result};
use meridian_support::registers::fetch_value;
use meridian_support::site_loss::check_change;
use meridian_support::table::Table;
use meridian_support::target::Target;
use serde_json::Value;
use tokio::time::sleep;

use crate::cli::site::{SiteEndArgs, SiteNameArgs, SitePromoteArgs, SitePutArgs};
use crate::commands::site::confirm::{begin_confirmation, check_confirmed, connect_for_write};
use crate::commands::site::site_file::format_key;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the control plane may be unavailable before the command stops following a rollout.
const MAX_UNAVAILABLE: Duration = Duration::from_secs(60);

fn format_path(site: &SiteName) -> String {
    format!("/v1/sites/{site}/rollout")
}

pub(super) async fn start_rollout(
    target: &Target,
    args: &SitePutArgs,
    value: Value,
) -> Result<(), CommandError> {
    let name = &args.name;
    let SitePutArgs { hold, tolerate, min_requests, .. } = *args;
    let request = RolloutRequest {
        value: value.clone(),
        stages: args.stages.clone(),
        hold,
        tolerate,
        min_requests,
        from: None,
    };
    let control = connect_for_write(target, &args.write);
    let mut status: RolloutStatus = control.post(&format_path(name), &request).await?;
    if !args.detach {
        status = follow_rollout(&target.control, name, status).await?;
    }
    write_result(&status, Format::from_flag(args.write.target.json), format_summary)?;
    match status.rollout.state {
        RolloutState::Running => Ok(()),
        RolloutState::Done => {
            let confirmation = begin_confirmation(target, name).await?;
            let confirmed = confirmation.wait(&value, args.write.timeout.get()).await;
            check_confirmed(name, confirmed).map(drop)
        }
        RolloutState::RolledBack | RolloutState::Aborted => {
            Err(CommandError::Failed(format!("{} was not rolled out", args.file.display())))
        }
    }
}

/// Reports the progress of a rollout until it ends.
async fn follow_rollout(
    control: &Client,
    site: &SiteName,
    mut status: RolloutStatus,
) -> Result<RolloutStatus, CommandError> {
    let mut shown = None;
    let mut last_response = Instant::now();
    while status.rollout.state == RolloutState::Running {
        // Ignore digits, so that a countdown does not print a line each second.
        let step =
            Some((status.rollout.stage, status.rollout.reason.replace(char::is_numeric, "")));
        if step != shown {
            print_notice(&format_summary(&status));
            shown = step;
        }
        sleep(POLL_INTERVAL).await;
        match control.get::<RolloutStatus>(&format_path(site)).await {
            Ok(next) if next.rollout.id == status.rollout.id => {
                (status, last_response) = (next, Instant::now())
            }
            Ok(_) => {
                return Err(CommandError::Failed(format!(
                    "another rollout has followed: see `meridian site history {site}`"
                )));
            }
            Err(error) if error.is_retryable() && last_response.elapsed() < MAX_UNAVAILABLE => {}
            Err(error) => {
                print_notice(&format!(
                    "the rollout may still run: see `meridian site status {site}`"
                ));
                return Err(error.into());
            }
        }
    }
    Ok(status)
}

pub(super) async fn print_status(args: &SiteNameArgs) -> Result<(), CommandError> {
    let status = Target::discover(&args.target)?.control.get(&format_path(&args.name)).await?;
    write_result(&status, Format::from_flag(args.target.json), format_details)
}

pub(super) async fn promote_rollout(args: &SitePromoteArgs) -> Result<(), CommandError> {
    let control = Target::find(&args.target)?.control;
    let path = format_path(&args.name);
    let RolloutStatus { rollout, .. } = control.get(&path).await?;
    let request =
        PromoteRequest { id: Some(rollout.id), stage: Some(rollout.stage), all: args.all };
    write_result(
        &control.post(&format!("{path}/promote"), &request).await?,
        Format::from_flag(args.target.json),
        format_summary,
    )
}

pub(super) async fn abort_rollout(args: &SiteEndArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.target)?;
    let control = &target.control;
    if !args.force {
        let key = format_key(&args.name);
        let stored = fetch_value(control, &key).await?.map(|(site, _)| site);
        check_change(&target, &key, stored.as_ref(), false).await?;
    }
    let path = format_path(&args.name);
    let status = control.post(&format!("{path}/abort"), &AbortRequest { id: None }).await?;
    write_result(&status, Format::from_flag(args.target.json), format_summary)
}

fn format_summary(status: &RolloutStatus) -> String {
    let Rollout { state, stages, stage, reason, .. } = &status.rollout;
    let region = stages.get(*stage).map_or("", |region| region.as_str());
    let position = format!("stage {} of {} ({region})", stage + 1, stages.len());
    let state = match state {
        RolloutState::Running => format!("is in {position}"),
        RolloutState::Done => "is done".to_owned(),
        RolloutState::RolledBack => format!("was rolled back in {position}"),
        RolloutState::Aborted => format!("was aborted in {position}"),
    };
    format!("the rollout of {} {state}: {}", status.site, escape_line(reason))
}

fn format_shares(counts: RolloutCounts) -> [String; 3] {
    [counts.client_errors, counts.server_errors, counts.forwarded].map(|part| {
        match counts.requests {
            0 => "-".to_owned(),
            total => format!("{:.1}%", part as f64 * 100.0 / total as f64),
        }
    })
}

fn format_details(status: &RolloutStatus) -> String {
    let Rollout { by, started_at, .. } = &status.rollout;
    let head =
        format!("{}\nstarted at {started_at} by {}", format_summary(status), by.escape_debug());
    if status.regions.is_empty() {
        return head;
    }
    let mut table = Table::default().text_col("region").text_col("site").num_col("requests");
    for name in ["4xx", "5xx", "origin"] {
        table = table.num_col(name).num_col("before");
    }
    for row in &status.regions {
        let site = if row.staged { "new" } else { "old" };
        let shares = format_shares(row.now).into_iter().zip(format_shares(row.before));
        let names = [row.region.to_string(), site.to_owned(), row.now.requests.to_string()];
        table.add_row(names.into_iter().chain(shares.flat_map(<[String; 2]>::from)));
    }
    format!("{head}\n\n{table}\n{}", status.diff.trim_end())
}
