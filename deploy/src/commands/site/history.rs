//! `meridian site history`, `diff` and `rollback`.

use std::collections::BTreeSet;

use meridian_config::edge::site_json::format_site_file;
use meridian_control_wire::site_history::{
    RollbackReceipt, RollbackRequest, SiteDiff, SiteHistory, SiteRevision,
};
use meridian_report::client::error::ClientError;
use meridian_report::sites::check::Preview;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::purging::{list_pending, wait_for_full_list};
use meridian_support::site_check::check_site;
use meridian_support::site_home::Home;
use meridian_support::site_loss::check_change;
use meridian_support::table::Table;
use meridian_support::target::Target;
use serde_json::json;

use crate::cli::site::{SiteDiffArgs, SiteNameArgs, SiteRollbackArgs};
use crate::commands::site::confirm::{begin_confirmation, check_confirmed, connect_for_write};
use crate::commands::site::preview::{add_purge, describe_preview, select_purpose};
use crate::commands::site::site_file::format_key;

pub(super) async fn print_history(args: &SiteNameArgs) -> Result<(), CommandError> {
    let target = Target::discover(&args.target)?;
    let path = format!("/v1/sites/{}/history", args.name);
    let history: SiteHistory = target.control.get(&path).await?;
    write_result(&history, Format::from_flag(args.target.json), |history| {
        let mut table = Table::default()
            .num_col("revision")
            .text_col("time")
            .text_col("token")
            .text_col("change");
        for (index, entry) in history.revisions.iter().enumerate() {
            let [at, by] = [&entry.at, &entry.by]
                .map(|text| text.as_deref().unwrap_or("-").escape_debug().to_string());
            table.add_row([
                entry.revision.to_string(),
                at,
                by,
                describe_change(history.revisions.get(index + 1), entry),
            ]);
        }
        table.to_string()
    })
}

/// The kind of a change, or the keys of the site file that it has changed.
fn describe_change(old: Option<&SiteRevision>, new: &SiteRevision) -> String {
    let parse = |entry: &SiteRevision| {
        format_site_file(entry.value.as_ref()?).ok()?.parse::<toml::Table>().ok()
    };
    match (new.restores, old.map(parse), parse(new)) {
        (Some(restored), ..) => format!("rollback to {restored}"),
        (_, _, None) => "removed".to_owned(),
        (_, None, _) if new.revision > 1 || new.by.is_none() => "-".to_owned(),
        (_, None | Some(None), _) => "added".to_owned(),
        (_, Some(Some(old)), Some(new)) => {
            let keys: BTreeSet<&str> = old.keys().chain(new.keys()).map(String::as_str).collect();
            let keys: Vec<_> =
                keys.into_iter().filter(|key| old.get(*key) != new.get(*key)).collect();
            if keys.is_empty() { "-".to_owned() } else { keys.join(", ") }
        }
    }
}

pub(super) async fn print_diff(args: &SiteDiffArgs) -> Result<(), CommandError> {
    let target = Target::discover(&args.target)?;
    let name = &args.name;
    let query = [("from", args.from), ("to", args.to)].into_iter();
    let query: Vec<_> =
        query.filter_map(|(key, number)| Some(format!("{key}={}", number?))).collect();
    let path = format!("/v1/sites/{name}/diff?{}", query.join("&"));
    let diff: SiteDiff = target.control.get(&path).await?;
    write_result(&diff, Format::from_flag(args.target.json), |SiteDiff { from, to, diff }| {
        match diff.strip_suffix('\n') {
            Some(hunks) => format!("--- {name} revision {from}\n+++ {name} revision {to}\n{hunks}"),
            None => format!("revisions {from} and {to} have the same settings"),
        }
    })
}

pub(super) async fn roll_back(args: &SiteRollbackArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.write.target)?;
    let name = &args.name;
    let key = format_key(name);
    Home::check(&target, &key).await?;
    let SiteHistory { revisions, previous } =
        target.control.get(&format!("/v1/sites/{name}/history")).await?;
    let to = args.to.or(previous).ok_or_else(|| {
        if revisions.first().is_some_and(|newest| newest.revision > 1) {
            return CommandError::Failed(format!(
                "site {name} has no earlier revision to return to: choose one from \
                 `meridian site history {name}` with --to"
            ));
        }
        CommandError::Failed(format!(
            "site {name} has no earlier revision; `meridian site remove {name}` takes it out of the \
             control plane"
        ))
    })?;
    let restored = revisions.iter().find(|entry| entry.revision == to);
    let mut preview = Preview::default();
    // Without a value, the replica explains why it cannot be restored.
    if let Some(value) = restored.and_then(|entry| entry.value.as_ref()) {
        if !args.force {
            check_change(&target, &key, Some(value), args.purge).await?;
        }
        preview = check_site(&target, name.as_str(), value, select_purpose(args.force)).await?;
    }
    if args.purge {
        add_purge(&mut preview);
    }
    let from = revisions.first().map(|newest| newest.revision);
    let request = RollbackRequest { to, from, keep_cached: !args.purge };
    let confirmation = begin_confirmation(&target, name).await?;
    let control = connect_for_write(&target, &args.write);
    let path = format!("/v1/sites/{name}/rollback?ack=effective");
    let flag = if args.purge { " --purge" } else { "" };
    let advise =
        || print_notice(&format!("to finish it: meridian site rollback {name} --to {to}{flag}"));
    let send = async || {
        let receipt = control.post::<RollbackReceipt>(&path, &request).await;
        if receipt.as_ref().is_err_and(ClientError::may_have_applied) {
            advise();
        }
        receipt
    };
    let RollbackReceipt { revision, value, mut purge } = send().await?;
    let confirmed = confirmation.wait(&value, args.write.timeout.get()).await;
    let edges = check_confirmed(name, confirmed).inspect_err(|_| advise())?;
    if args.purge {
        // Send it again: where sites and purges use different engines, an edge may get the first
        // purge before the site.
        purge = send().await?.purge;
    }
    if let Some(receipt) = &mut purge {
        wait_for_full_list(&control, receipt, args.write.timeout.get()).await;
    }
    let result = json!({
        "site": name,
        "revision": revision,
        "restores": to,
        "edges": edges,
        "purge": purge,
        "dropped": preview.dropped,
    });
    write_result(&result, Format::from_flag(args.write.target.json), |_| {
        let cache = match &purge {
            Some(purge) => {
                format!("purged at {} of {} edges", purge.edges.acked, purge.edges.total)
            }
            None => describe_preview(&preview, "dropped"),
        };
        format!("site {name} is rolled back to revision {to}, as revision {revision}; {cache}")
    })?;
    let pending: Vec<_> = purge.iter().flat_map(|purge| list_pending(&purge.edges)).collect();
    if pending.is_empty() {
        return Ok(());
    }
    Err(CommandError::Failed(format!(
        "not yet applied at {}: edges apply it when they catch up",
        pending.join(", ")
    )))
}
