//! Forwards configuration from the consensus log to AP replicas, as the log of one more replica. So
//! edges receive both kinds of changes in one stream with one cursor. Two streams would lack a
//! common point to resume at, and sites that are sent separately could go back in time.
//!
//! Entry `n` of the consensus log becomes operation `n` of a virtual replica with a reserved name.
//! Each replica adds the entries that it has applied, and exchanges them like any others. So a
//! replica without a majority can get them from a third one.
//!
//! # Invariants
//! - Equal entries give equal lines: they contain no time and no random numbers.
//! - Each write causally follows all earlier ones, so these registers have no siblings.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_config::hex;
use meridian_control_wire::cursor::Cursor;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::ap::operation::{LogRecord, Mutation};
use crate::ap::store::ApStore;
use crate::ap::vector::{Dot, Vector};
use crate::store::{ControlStore, Entry, EntryChange, OperationError, is_sent_to_edges};

/// Max entries forwarded in one batch.
const PAGE_SIZE: usize = 1_000;

/// Pause after an error.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The id of the virtual replica for the log of `cluster`.
fn virtual_replica_id(cluster: &[u8; 16]) -> String {
    let cluster = hex::encode(cluster.iter().take(8));
    format!("*.{cluster}")
}

/// The operation for `entry` in the log `id`. Only values for edges are included.
fn to_record(id: &str, Entry { seq, row }: Entry) -> LogRecord {
    let what = match row.what {
        EntryChange::Config { key, value } if is_sent_to_edges(&key) => {
            let before = seq.checked_sub(1).filter(|before| *before > 0);
            let seen = Vector(before.map(|before| (id.to_owned(), before)).into_iter().collect());
            Mutation::Write { key, value, seen, rank: seq, fork: None }
        }
        EntryChange::Config { .. }
        | EntryChange::Purge(_)
        | EntryChange::RepeatedPurge(_)
        | EntryChange::Other => Mutation::Other,
    };
    LogRecord { dot: Dot { at: id.to_owned(), n: seq }, by: row.by, at_ms: 0, what }
}

/// Forwards the consensus log to the AP store, until `stop`.
pub async fn forward(consensus: Arc<dyn ControlStore>, ap: Arc<ApStore>, stop: CancellationToken) {
    let forever = async {
        let mut consensus_last = consensus.watch_last();
        let mut ap_last = ap.log.watch_last();
        loop {
            consensus_last.mark_unchanged();
            ap_last.mark_unchanged();
            match forward_next(&*consensus, &ap).await {
                Ok(true) => {}
                Ok(false) => wait_for_change(&mut consensus_last).await,
                // This replica was down so long that the entries were compacted. Waits for other
                // replicas to send them, or a snapshot.
                Err(OperationError::Compacted { .. }) => wait_for_change(&mut ap_last).await,
                Err(denied) => {
                    tracing::warn!(%denied, "could not forward the configuration to edges; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    };
    // Forwarded entries are on disk; the others are forwarded after the next start.
    stop.run_until_cancelled(forever).await;
}

async fn wait_for_change(last: &mut watch::Receiver<u64>) {
    if last.changed().await.is_err() {
        std::future::pending::<()>().await; // the store is closed, and this task will end too
    }
}

/// Forwards the next entries; `false` if there were none.
async fn forward_next(consensus: &dyn ControlStore, ap: &ApStore) -> Result<bool, OperationError> {
    let last = consensus.state().last;
    let Some(id) = log_id_for_cursor(&consensus.cursor(last)) else { return Ok(false) };
    let forwarded = ap.log.vector().get(&id);
    if forwarded >= last {
        return Ok(false);
    }
    let entries = consensus.entries(forwarded, PAGE_SIZE).await?;
    let lines: Vec<Bytes> =
        entries.into_iter().map(|entry| to_record(&id, entry).to_line()).collect();
    if let Err(gap) = ap.exchange.inbox.apply_remote(lines).await? {
        tracing::error!(%gap, "could not forward the Raft log to edges");
        return Err(OperationError::Unreadable);
    }
    ap.exchange.schedule_sync();
    Ok(true)
}

/// The id of the log that `cursor` belongs to.
fn log_id_for_cursor(cursor: &Cursor) -> Option<String> {
    Some(virtual_replica_id(&cursor.decode()?.cluster))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use serde_json::{Value, json};

    use super::{to_record, virtual_replica_id};
    use crate::ap::log::{Limits, Log, Work, WorkResult};
    use crate::ap::vector::Vector;
    use crate::command::StateLimits;
    use crate::disk::MemoryDisk;
    use crate::edge_observer::Unwatched;
    use crate::log_retention::LogSize;
    use crate::machine::engine::Engine;
    use crate::machine::tests::BOUNDS;
    use crate::store::{Entry, EntryChange, LogRow};

    fn log(id: &str) -> Log {
        let bounds = StateLimits { keep: 100, ..BOUNDS };
        let absent = LogSize { entries: 1, bytes: u64::MAX };
        let limits = Limits { bounds, absent, rules: Arc::default() };
        let belongs = |old: &str| !old.is_empty();
        Log::open(
            &MemoryDisk::default(),
            Engine::ApPurges,
            id,
            belongs,
            limits,
            Arc::new(Unwatched),
        )
        .unwrap()
    }

    fn take(log: &Log, lines: Vec<Bytes>) {
        let outcomes = log.write(vec![Work::Remote(lines)]).unwrap();
        assert!(matches!(outcomes.as_slice(), [WorkResult::Remote(Ok(()))]), "{outcomes:?}");
    }

    /// Agreed entries, as each replica has them.
    fn lines(range: std::ops::RangeInclusive<u64>) -> Vec<Bytes> {
        let set =
            |key: &str, value: Option<Value>| EntryChange::Config { key: key.to_owned(), value };
        let all = [
            set("site/a", Some(json!(1))),
            set("seeds/x", Some(json!("large"))),
            set("site/a", Some(json!(2))),
            set("site/b", Some(json!(3))),
            set("site/a", None),
        ];
        let entry = |(seq, what)| Entry { seq, row: LogRow { by: "ops".to_owned(), what } };
        let reported = (1..).zip(all).filter(|(seq, _)| range.contains(seq));
        reported.map(|one| to_record(&virtual_replica_id(&[7; 16]), entry(one)).to_line()).collect()
    }

    #[test]
    fn replicas_forward_the_same_configuration() {
        let (first, second) = (log("a.1"), log("b.1"));
        take(&first, lines(1..=3));
        take(&first, lines(4..=5));
        take(&second, lines(1..=2)); // then gets them from another replica before applying the rest itself
        let (lacking, whole) = first.read_missing(&second.vector(), usize::MAX).unwrap().unwrap();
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
