//! Reads and writes one value on both sides of a partition, in a `cp` cluster and in an `ap` one.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use meridian_lab::scenarios::list_values;
use serde_json::json;

use crate::client::error::ClientError;
use crate::commands::demo::cluster::{ClusterOptions, DemoCluster};
use crate::commands::demo::replica::{
    Replica, connect_replicas, describe_result, register_path, replace_value, retry_timed,
    retry_until_decided,
};
use crate::commands::demo::report::{Bound, Report};
use crate::commands::demo::results::format_share;
use crate::commands::demo::wait::{repeat_until, retry};
use crate::error::CommandError;

const ACCEPTED: &str = "accepted";
const REFUSED: &str = "refused";

/// What the steps return in one cluster. Replica A is in the majority, and C is isolated.
struct Results {
    before: String,
    /// From the cut until A has accepted v2.
    write_delay: Duration,
    majority_read: String,
    isolated_read: String,
    isolated_write: String,
    isolated_reread: String,
    healed: String,
}

impl Results {
    fn show(&self, report: &mut Report, column: &'static str) {
        report.column = column;
        report.show("connected", "read at A, B and C", &self.before);
        report.show("C is cut off", "write v2 at A", ACCEPTED);
        report.show("C is cut off", "read at A", &self.majority_read);
        report.show("C is cut off", "read at C", &self.isolated_read);
        report.show("C is cut off", "write v3 at C", &self.isolated_write);
        report.show("C is cut off", "read at C again", &self.isolated_reread);
        report.show("healed", "read at A, B and C", &self.healed);
    }

    fn count_refusals(&self) -> f64 {
        let calls = [&self.isolated_read, &self.isolated_write, &self.isolated_reread];
        calls.into_iter().filter(|result| *result == REFUSED).count() as f64
    }
}

/// Runs the demo with its own clusters.
pub(crate) async fn run(report: &mut Report) -> Result<(), CommandError> {
    let mode = if report.broken { "ap" } else { "cp" };
    report.begin_phase(mode, "Of the replicas A, B and C, C is cut off. Clients use both sides.");
    let cp = run_steps(mode).await?;
    report.begin_phase("ap", "The same steps in a second cluster.");
    let ap = run_steps("ap").await?;

    cp.show(report, if report.broken { "ap instead of cp" } else { "cp" });
    ap.show(report, "ap");
    let refused = ap.count_refusals();
    let rest =
        format!("calls at a cut-off replica were refused in {mode} mode, and {refused} in ap mode");
    report.set_answer(format_share(cp.count_refusals(), 3), &rest);
    for (mode, results, refusals) in [("cp", &cp, 3.0), ("ap", &ap, 0.0)] {
        let claim = format!("{mode}: calls that the disconnected replica refuses");
        report.check_count(&claim, results.count_refusals(), Bound::Exactly(refusals));
        report.check_text(&format!("{mode}: the majority continues"), &results.majority_read, "v2");
    }
    report.check_text(
        "ap: a read at C is stale, as v2 was accepted before",
        &ap.isolated_read,
        "v1",
    );
    report.check_text("cp: one value remains", &cp.healed, "v2");
    report.check_text(
        "ap: a conflict remains, for an operator to resolve",
        &ap.healed,
        "v2 and v3",
    );
    report.record_time("cp: from the cut until A accepts a write", Some(cp.write_delay));
    report.record_time("ap: from the cut until A accepts a write", Some(ap.write_delay));
    Ok(())
}

async fn run_steps(consistency: &'static str) -> Result<Results, CommandError> {
    let cluster = DemoCluster::start(&ClusterOptions::replicated("fra", consistency)).await?;
    let replicas = connect_replicas(&cluster)?;
    let [isolated, majority, _] = replicas.as_slice() else {
        return Err(CommandError::Failed("a cluster does not have three replicas".to_owned()));
    };
    let write = async |replica: &Replica, value: &str| replace_value(replica, &json!(value)).await;
    let read_isolated = async || describe_call(retry_until_decided(|| read_values(isolated)).await);
    retry(|| write(majority, "v1")).await?;
    let before = wait_for_agreement(&replicas).await?;

    let cut = Instant::now();
    cluster.cut(&isolated.name, "control").await?;
    let (_, write_delay) = retry_timed(cut, || write(majority, "v2")).await?;
    let majority_read = retry(|| read_values(majority)).await?;
    let isolated_read = read_isolated().await;
    let written = retry_until_decided(|| write(isolated, "v3")).await;
    let isolated_write = describe_call(written.map(|_| ACCEPTED.to_owned()));
    let isolated_reread = read_isolated().await;

    cluster.heal().await?;
    let healed = wait_for_agreement(&replicas).await?;
    Ok(Results {
        before,
        write_delay,
        majority_read,
        isolated_read,
        isolated_write,
        isolated_reread,
        healed,
    })
}

fn describe_call(result: Result<String, ClientError>) -> String {
    match result {
        Ok(text) => text,
        Err(error) if error.is_no_quorum() => REFUSED.to_owned(),
        failed => describe_result(&failed),
    }
}

/// What a replica returns: `v1`, or `v2 and v3` for a conflict.
async fn read_values(replica: &Replica) -> Result<String, ClientError> {
    match replica.client.get(&register_path()).await {
        Ok(register) => Ok(Vec::from_iter(list_values(&register)).join(" and ")),
        Err(error) if error.is_not_found() => Ok("nothing".to_owned()),
        Err(error) => Err(error),
    }
}

/// Waits until all replicas return the same. If they never do, the result is like `v2 or v3`.
async fn wait_for_agreement(replicas: &[Replica]) -> Result<String, ClientError> {
    let read_all = async || {
        let mut found = BTreeSet::new();
        for replica in replicas {
            found.insert(retry(|| read_values(replica)).await?);
        }
        Ok::<_, ClientError>(found)
    };
    let found = repeat_until(read_all, |found| !found.as_ref().is_ok_and(|all| all.len() > 1));
    Ok(Vec::from_iter(found.await?).join(" or "))
}
