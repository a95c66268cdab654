//! Forwards agreed configuration to AP replicas, as the log of one more replica. So edges receive
//! both kinds of changes in one stream with one cursor.
//!
//! The entry `n` of the agreed log becomes the operation `n` of a virtual replica with a reserved
//! name. Each replica adds the entries that it has applied, and exchanges them like any others. So
//! a replica without a majority can get them from a third one.
//!
//! # Invariants
//! - Equal entries give equal lines: they hold no time and no random numbers.
//! - Each write has seen all earlier ones, so these registers have no siblings.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_config::hex;
use meridian_control_wire::cursor::Cursor;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::replication::ap::operation::{Done, Logged};
use crate::replication::ap::store::ApStore;
use crate::replication::ap::vector::{Dot, Vector};
use crate::replication::store::{ControlStore, Denied, Entry, What, is_site};

/// Limit of entries forwarded at once.
const PAGE: usize = 1_000;

/// Pause after an error.
const PAUSE: Duration = Duration::from_millis(250);

/// The id of the virtual replica for the log of `cluster`.
fn name_of_log(cluster: &[u8; 16]) -> String {
    let cluster = hex::encode(cluster.iter().take(8));
    format!("*.{cluster}")
}

/// The operation for `entry` in the log `id`. Only values for edges are included.
fn logged(id: &str, Entry { seq, row }: Entry) -> Logged {
    let what = match row.what {
        What::Config { key, value } if is_site(&key) => {
            let before = seq.checked_sub(1).filter(|before| *before > 0);
            let seen = Vector(before.map(|before| (id.to_owned(), before)).into_iter().collect());
            Done::Write { key, value, seen, rank: seq, fork: None }
        }
        What::Config { .. } | What::Purge(_) | What::Other => Done::Other,
    };
    Logged { dot: Dot { at: id.to_owned(), n: seq }, by: row.by, at_ms: 0, what }
}

/// Forwards the agreed log to `to`, until `stop`.
pub(crate) async fn forward(
    agreed: Arc<dyn ControlStore>,
    to: Arc<ApStore>,
    stop: CancellationToken,
) {
    let forever = async {
        let (mut agreed_last, mut told_last) = (agreed.last(), to.log.last());
        loop {
            agreed_last.mark_unchanged();
            told_last.mark_unchanged();
            match forward_next(&*agreed, &to).await {
                Ok(true) => {}
                Ok(false) => next(&mut agreed_last).await,
                // This replica was away for long: other replicas have the entries, or a copy.
                Err(Denied::Compacted { .. }) => next(&mut told_last).await,
                Err(denied) => {
                    tracing::warn!(%denied, "could not forward the configuration to edges; retrying");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    };
    // Forwarded entries are on disk; the others are forwarded after the next start.
    stop.run_until_cancelled(forever).await;
}

async fn next(last: &mut watch::Receiver<u64>) {
    if last.changed().await.is_err() {
        std::future::pending::<()>().await; // its store is closed, and this task will end too
    }
}

/// Forwards the next entries; `false` if there were none.
async fn forward_next(agreed: &dyn ControlStore, to: &ApStore) -> Result<bool, Denied> {
    let last = agreed.state().last;
    let Some(id) = of_history(&agreed.cursor(last)) else { return Ok(false) };
    let known = to.log.vector().of(&id);
    if known >= last {
        return Ok(false);
    }
    let entries = agreed.entries(known, PAGE).await?;
    let lines: Vec<Bytes> = entries.into_iter().map(|entry| logged(&id, entry).line()).collect();
    if let Err(gap) = to.exchange.inbox.news(lines).await? {
        tracing::error!(%gap, "could not forward the Raft log to edges");
        return Err(Denied::Unreadable);
    }
    to.exchange.announce();
    Ok(true)
}

/// The id of the log that `cursor` belongs to.
fn of_history(cursor: &Cursor) -> Option<String> {
    Some(name_of_log(&cursor.point()?.cluster))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use serde_json::{Value, json};

    use super::{logged, name_of_log};
    use crate::replication::ap::log::{Limits, Log, Outcome, Work};
    use crate::replication::ap::vector::Vector;
    use crate::replication::command::Bounds;
    use crate::replication::disk::Memory;
    use crate::replication::edge_observer::Unwatched;
    use crate::replication::log_extent::Extent;
    use crate::replication::machine::engine::Engine;
    use crate::replication::machine::tests::BOUNDS;
    use crate::replication::store::{Entry, Row, What};

    fn log(id: &str) -> Log {
        let bounds = Bounds { keep: 100, ..BOUNDS };
        let absent = Extent { entries: 1, bytes: u64::MAX };
        let limits = Limits { bounds, absent, rules: Arc::default() };
        let belongs = |old: &str| !old.is_empty();
        Log::open(&Memory::default(), Engine::ApPurges, id, belongs, limits, Arc::new(Unwatched))
            .unwrap()
    }

    fn take(log: &Log, lines: Vec<Bytes>) {
        let outcomes = log.write(vec![Work::News(lines)]).unwrap();
        assert!(matches!(outcomes.as_slice(), [Outcome::Taken(Ok(()))]), "{outcomes:?}");
    }

    /// Agreed entries, as each replica has them.
    fn lines(range: std::ops::RangeInclusive<u64>) -> Vec<Bytes> {
        let set = |key: &str, value: Option<Value>| What::Config { key: key.to_owned(), value };
        let all = [
            set("site/a", Some(json!(1))),
            set("seeds/x", Some(json!("large"))),
            set("site/a", Some(json!(2))),
            set("site/b", Some(json!(3))),
            set("site/a", None),
        ];
        let entry = |(seq, what)| Entry { seq, row: Row { by: "ops".to_owned(), what } };
        let reported = (1..).zip(all).filter(|(seq, _)| range.contains(seq));
        reported.map(|one| logged(&name_of_log(&[7; 16]), entry(one)).line()).collect()
    }

    #[test]
    fn replicas_forward_the_same_configuration() {
        let (first, second) = (log("a.1"), log("b.1"));
        take(&first, lines(1..=3));
        take(&first, lines(4..=5));
        take(&second, lines(1..=2)); // then gets them from another replica before applying the rest itself
        let (lacking, whole) = first.lacking(&second.vector(), usize::MAX).unwrap().unwrap();
        assert!(whole && !lacking.iter().any(|line| line.windows(5).any(|text| text == b"large")));
        take(&second, lacking);
        take(&second, lines(3..=5));
        for log in [&first, &second] {
            let want = [("site/a".to_owned(), None), ("site/b".to_owned(), Some(json!(3)))];
            assert_eq!(log.sites(), want);
            assert_eq!(log.vector(), Vector([("*.0707070707070707".to_owned(), 5)].into()));
            assert!(log.conflicts().is_empty());
        }
        assert_eq!(first.chains(), second.chains());
    }
}
