//! Disconnects one replica in two clusters with the same steps: one in `cp` mode, one in `ap` mode.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::commands::demo::cluster::{ClusterOptions, DemoCluster};
use crate::commands::demo::replica::{
    Replica, Timed, connect_replicas, describe_result, purge_tag, read_register, retry_timed,
    retry_until_decided, write_register,
};
use crate::commands::demo::report::{Bound, Report, milliseconds};
use crate::commands::demo::wait::{repeat_until, retry};
use crate::error::CommandError;
use crate::table::Table;

/// The steps, in order.
const STEPS: [&str; 6] = [
    "disconnected: write",
    "disconnected: purge",
    "disconnected: read",
    "the others: write, from the cut on",
    "the others: purge",
    "healed: purge of the disconnected replica, from then on",
];

/// The result and duration of each step.
type StepResults = Vec<(String, Duration)>;

/// Runs the demo with its own clusters.
pub(crate) async fn run(
    running: Option<&DemoCluster>,
    report: &mut Report,
) -> Result<(), CommandError> {
    if running.is_some() {
        let text = "this demo compares two clusters of its own: omit --dir";
        return Err(CommandError::Usage(text.to_owned()));
    }
    let mut columns = Vec::new();
    for (consistency, text) in [
        ("cp", "Three replicas use a common log. One of them is disconnected."),
        ("ap", "The same steps, but each replica answers on its own."),
    ] {
        report.begin_phase(consistency, text)?;
        columns.push(run_steps(if report.broken { "ap" } else { consistency }).await?);
    }
    let [cp, ap] = columns.as_slice() else { return Ok(()) };
    let mut table = Table::default().text_col("").text_col("cp").text_col("ap");
    let cell =
        |(text, elapsed): &(String, Duration)| format!("{text}, {:.1} ms", milliseconds(*elapsed));
    for ((step, cp), ap) in STEPS.iter().zip(cp).zip(ap) {
        table.add_row([(*step).to_owned(), cell(cp), cell(ap)]);
    }
    report.print(&format!("\n{table}"))?;
    let count = |column: &StepResults, text: &str, range: std::ops::Range<usize>| {
        let steps = column.iter().skip(range.start).take(range.len());
        steps.filter(|(result, _)| result == text).count() as f64
    };
    let three = Bound::Exactly(3.0);
    report.check_count(
        "cp: calls that the disconnected replica refuses",
        count(cp, "503 no_quorum", 0..3),
        three,
    );
    report.check_count(
        "ap: calls that the disconnected replica answers",
        count(ap, "done", 0..3),
        three,
    );
    let two = Bound::Exactly(2.0);
    report.check_count("cp: calls that the others answer", count(cp, "done", 3..5), two);
    report.check_count("ap: calls that the others answer", count(ap, "done", 3..5), two);
    let one = Bound::Exactly(1.0);
    report.check_count("cp: refused changes without effect", count(cp, "never", 5..6), one);
    report.check_count("ap: accepted changes on every replica", count(ap, "everywhere", 5..6), one);
    Ok(())
}

async fn run_steps(consistency: &'static str) -> Result<StepResults, CommandError> {
    let cluster = DemoCluster::start(&ClusterOptions::replicated("fra", consistency)).await?;
    let replicas = connect_replicas(&cluster)?;
    let [isolated, others @ ..] = replicas.as_slice() else {
        return Err(CommandError::Failed("a cluster has no replica".to_owned()));
    };
    let Some(other) = others.first() else {
        return Err(CommandError::Failed("a cluster has one replica".to_owned()));
    };
    retry_timed(Instant::now(), async || write_register(other, &json!("before")).await).await?;
    let cut = Instant::now();
    for other in others {
        cluster.cut(&isolated.name, &other.name).await?;
    }
    let tag = format!("demo-{:016x}", rand::random::<u64>());
    let (mut column, connected) =
        tokio::join!(call_isolated(isolated, &tag), call_connected(other, &tag, cut));
    column.extend(connected?);
    let healed = Instant::now();
    cluster.heal().await?;
    retry_timed(healed, async || write_register(isolated, &json!("healed")).await).await?;
    column.push((describe_replication(&replicas, &tag).await?, healed.elapsed()));
    Ok(column)
}

/// Sends a write, a purge and a read to the disconnected replica.
async fn call_isolated(isolated: &Replica, tag: &str) -> StepResults {
    let value = json!("by the disconnected replica");
    vec![
        summarize(retry_until_decided(async || write_register(isolated, &value).await).await),
        summarize(retry_until_decided(async || purge_tag(isolated, tag).await).await),
        summarize(retry_until_decided(async || read_register(isolated).await).await),
    ]
}

/// Sends a write and a purge to a connected replica. Their durations show how soon it is available
/// after the partition.
async fn call_connected(
    other: &Replica,
    tag: &str,
    cut: Instant,
) -> Result<StepResults, CommandError> {
    let (_, written) =
        retry_timed(cut, async || write_register(other, &json!("by the others")).await).await?;
    let started = Instant::now();
    let other_tag = format!("{tag}-others");
    let (_, purged) = retry_timed(started, async || purge_tag(other, &other_tag).await).await?;
    Ok(vec![("done".to_owned(), written), ("done".to_owned(), purged)])
}

fn summarize<T>(call: Timed<T>) -> (String, Duration) {
    (describe_result(&call.result), call.elapsed)
}

/// Waits until all replicas have the purge of `tag` or none has, and describes the result.
async fn describe_replication(replicas: &[Replica], tag: &str) -> Result<String, CommandError> {
    let has_tag =
        |purge: &Value| purge.pointer("/selectors/0/tag").and_then(Value::as_str) == Some(tag);
    let count = async || {
        let mut with_purge = 0;
        for replica in replicas {
            let history: Value = retry(async || replica.client.get("/v1/purges").await).await?;
            let purges = history.get("purges").and_then(Value::as_array);
            with_purge += usize::from(purges.is_some_and(|purges| purges.iter().any(has_tag)));
        }
        Ok::<_, CommandError>(with_purge)
    };
    let is_spreading = |with_purge: &usize| (1..replicas.len()).contains(with_purge);
    let is_settled = |count: &Result<usize, _>| !count.as_ref().is_ok_and(is_spreading);
    Ok(match repeat_until(count, is_settled).await? {
        0 => "never".to_owned(),
        some if some == replicas.len() => "everywhere".to_owned(),
        some => format!("at {some} replicas"),
    })
}
