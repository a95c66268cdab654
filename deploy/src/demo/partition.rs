//! Disconnects one replica in two clusters with the same steps: one in `cp` mode, one in `ap` mode.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::demo::replica::{Answer, Replica, decide, patiently, purge, read, replicas, set, word};
use crate::demo::stage::{Setup, Stage};
use crate::demo::story::{Bound, Story, milliseconds};
use crate::demo::wait::{repeat_until, retry};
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
type Column = Vec<(String, Duration)>;

/// Runs the demo with its own clusters.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    if running.is_some() {
        let text = "this demo compares two clusters of its own: omit --dir";
        return Err(CommandError::Usage(text.to_owned()));
    }
    let mut columns = Vec::new();
    for (consistency, text) in [
        ("cp", "Three replicas use a common log. One of them is disconnected."),
        ("ap", "The same steps, but each replica answers on its own."),
    ] {
        story.narrate(consistency, text)?;
        columns.push(script(if story.broken { "ap" } else { consistency }).await?);
    }
    let [cp, ap] = columns.as_slice() else { return Ok(()) };
    let mut table = Table::default().words("").words("cp").words("ap");
    let cell = |(word, took): &(String, Duration)| format!("{word}, {:.1} ms", milliseconds(*took));
    for ((step, cp), ap) in STEPS.iter().zip(cp).zip(ap) {
        table.row([(*step).to_owned(), cell(cp), cell(ap)]);
    }
    story.show(&format!("\n{table}"))?;
    let done = |column: &Column, word: &str, range: std::ops::Range<usize>| {
        let steps = column.iter().skip(range.start).take(range.len());
        steps.filter(|(outcome_of, _)| outcome_of == word).count() as f64
    };
    let three = Bound::Exactly(3.0);
    story.count(
        "cp: calls that the disconnected replica refuses",
        done(cp, "503 no_quorum", 0..3),
        "",
        three,
    );
    story.count(
        "ap: calls that the disconnected replica answers",
        done(ap, "done", 0..3),
        "",
        three,
    );
    let two = Bound::Exactly(2.0);
    story.count("cp: calls that the others answer", done(cp, "done", 3..5), "", two);
    story.count("ap: calls that the others answer", done(ap, "done", 3..5), "", two);
    let one = Bound::Exactly(1.0);
    story.count("cp: refused changes without effect", done(cp, "never", 5..6), "", one);
    story.count("ap: accepted changes on every replica", done(ap, "everywhere", 5..6), "", one);
    Ok(())
}

async fn script(consistency: &'static str) -> Result<Column, CommandError> {
    let stage = Stage::open(&Setup::replicated("fra", consistency)).await?;
    let replicas = replicas(&stage)?;
    let [alone, others @ ..] = replicas.as_slice() else {
        return Err(CommandError::Failed("a cluster has no replica".to_owned()));
    };
    let Some(other) = others.first() else {
        return Err(CommandError::Failed("a cluster has one replica".to_owned()));
    };
    patiently(Instant::now(), async || set(other, &json!("before")).await).await?;
    let cut = Instant::now();
    for other in others {
        stage.cut(&alone.name, &other.name).await?;
    }
    let tag = format!("demo-{:016x}", rand::random::<u64>());
    let (mut column, of_others) =
        tokio::join!(disconnected(alone, &tag), connected(other, &tag, cut));
    column.extend(of_others?);
    let healed = Instant::now();
    stage.heal().await?;
    patiently(healed, async || set(alone, &json!("healed")).await).await?;
    column.push((spread(&replicas, &tag).await?, healed.elapsed()));
    Ok(column)
}

/// The calls to the disconnected replica.
async fn disconnected(alone: &Replica, tag: &str) -> Column {
    vec![
        outcome_of(decide(async || set(alone, &json!("by the disconnected replica")).await).await),
        outcome_of(decide(async || purge(alone, tag).await).await),
        outcome_of(decide(async || read(alone).await).await),
    ]
}

/// The calls to another replica, at the same time: their duration shows when it works again.
async fn connected(other: &Replica, tag: &str, cut: Instant) -> Result<Column, CommandError> {
    let (_, written) = patiently(cut, async || set(other, &json!("by the others")).await).await?;
    let (begun, again) = (Instant::now(), format!("{tag}-others"));
    let (_, purged) = patiently(begun, async || purge(other, &again).await).await?;
    Ok(vec![("done".to_owned(), written), ("done".to_owned(), purged)])
}

fn outcome_of<T>(answer: Answer<T>) -> (String, Duration) {
    (word(&answer.outcome), answer.took)
}

/// Whether the history of all replicas contains the purge of `tag`, or none does.
async fn spread(replicas: &[Replica], tag: &str) -> Result<String, CommandError> {
    let is_it =
        |purge: &Value| purge.pointer("/selectors/0/tag").and_then(Value::as_str) == Some(tag);
    let count = async || {
        let mut having = 0;
        for replica in replicas {
            let history: Value = retry(async || replica.client.get("/v1/purges").await).await?;
            let purges = history.get("purges").and_then(Value::as_array);
            having += usize::from(purges.is_some_and(|purges| purges.iter().any(is_it)));
        }
        Ok::<_, CommandError>(having)
    };
    let is_spreading = |having: &usize| (1..replicas.len()).contains(having);
    Ok(match repeat_until(count, |having| !having.as_ref().is_ok_and(is_spreading)).await? {
        0 => "never".to_owned(),
        some if some == replicas.len() => "everywhere".to_owned(),
        some => format!("at {some} replicas"),
    })
}
