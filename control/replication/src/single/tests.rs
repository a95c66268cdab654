//! The store compared with an in-memory model, and batching of writes.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use meridian_config::control::Control;
use meridian_config::load::parse;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::Selector;
use proptest::prelude::{any, proptest};
use proptest::strategy::{Just, Strategy};
use proptest::{prop_oneof, test_runner::Config};
use serde_json::json;

use super::{SingleStore, Writer, next_incarnation, open};
use crate::command::{CommandRejection, Condition, IdempotencyKey, PurgeRequest, RegisterChange};
use crate::edge_observer::Unwatched;
use crate::machine::tests::needs_repair;
use crate::store::{ControlStore, EntryChange, OperationError, parse_purge_seq};

fn config(data: &Path, keep: u32) -> Control {
    let data = data.display();
    let text = format!(
        "name = 'c'\nregion = 'iad'\nlisten = '127.0.0.1:0'\ndata = '{data}'\n\
         [journal]\nkeep = {keep}\nmax_folded = 5\nmax_keys = 6\nmax_registers = 3\n"
    );
    parse(&text, Path::new("/x.toml")).unwrap()
}

fn request(tag: &str, key: Option<u8>) -> PurgeRequest {
    let selectors = vec![Selector::Tag(tag.to_owned())];
    let mut fingerprint = [0; 32];
    fingerprint[..tag.len()].copy_from_slice(tag.as_bytes());
    let key = key.map(|key| IdempotencyKey { key: [key; 32], fingerprint });
    PurgeRequest { order: PurgeSpec::new(selectors, false), by: "ci".to_owned(), key }
}

/// Runs `work` with a running store, and then stops it.
async fn with_store<T>(config: &Control, work: impl AsyncFnOnce(&SingleStore) -> T) -> T {
    let (single, writer): (SingleStore, Writer) = open(config, Arc::new(Unwatched)).unwrap();
    let writer = tokio::task::spawn_blocking(move || writer.run());
    let done = work(&single).await;
    single.shutdown().await;
    writer.await.unwrap();
    done
}

#[test]
fn an_older_copy_begins_another_incarnation() {
    let last = next_incarnation(0, 900, 7);
    assert!(next_incarnation(last, 901, 0) > last);
    // The clock was ahead: both go on from the same number, and must not meet again.
    let [one, other] = [3, 4].map(|salt| next_incarnation(last, 500, salt));
    assert!(one > last && other > last && one != other);
}

#[tokio::test]
async fn a_pause_prepares_the_file_for_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    with_store(&config(folder.path(), 100), async |single| {
        single.purge(request("a", None)).await.unwrap();
        let mut looks = tokio::time::interval(Duration::from_millis(10));
        let settled = async {
            while single.machine.needs_checkpoint() {
                looks.tick().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), settled).await.unwrap();
        assert!(!needs_repair(&folder.path().join("journal.redb")));
    })
    .await;
}

#[tokio::test]
async fn waiting_commands_share_one_write() {
    let folder = tempfile::tempdir().unwrap();
    let config = config(folder.path(), 1_000);
    let (single, writer) = open(&config, Arc::new(Unwatched)).unwrap();
    let orders = (0..50).map(|n| single.purge(request(&format!("t{n}"), None)));
    let mut orders: Vec<_> = orders.collect();
    for order in &mut orders {
        // A future enters the queue at its first poll.
        assert!(poll_fn(|context| Poll::Ready(order.as_mut().poll(context))).await.is_pending());
    }
    assert_eq!(single.state().last, 0);
    let writer = tokio::task::spawn_blocking(move || writer.run());
    let mut ids = BTreeSet::new();
    for order in orders {
        let accepted = order.await.unwrap();
        assert_eq!(parse_purge_seq(&accepted.id), Some(accepted.seq));
        ids.insert(accepted.id);
    }
    assert_eq!(ids.len(), 50);
    single.shutdown().await;
    writer.await.unwrap();
    assert_eq!(single.purge(request("late", None)).await, Err(OperationError::ShuttingDown));
    drop(single);
    let kept = with_store(&config, async |store| store.entries(0, 1_000).await.unwrap()).await;
    assert_eq!(kept.len(), 50);
}

#[derive(Debug, Clone)]
enum Step {
    Purge(u8, Option<u8>),
    Set(u8, bool),
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (0..4_u8, any::<Option<bool>>(), 0..9_u8)
            .prop_map(|(tag, keyed, key)| Step::Purge(tag, keyed.map(|_| key))),
        3 => (0..5_u8, any::<bool>()).prop_map(|(key, there)| Step::Set(key, there)),
        1 => Just(Step::Restart),
    ];
    proptest::collection::vec(step, 1..40)
}

/// The expected state.
#[derive(Debug, Default)]
struct Model {
    log: Vec<EntryChange>,
    /// Keys in the order of their first use, with tag and entry.
    keys: Vec<(u8, u8, u64)>,
    registers: BTreeMap<String, (Option<serde_json::Value>, u64)>,
}

impl Model {
    async fn purge(&mut self, store: &SingleStore, tag: u8, key: Option<u8>) {
        let known = key.and_then(|key| self.keys.iter().find(|known| known.0 == key).copied());
        let done = store.purge(request(&format!("t{tag}"), key)).await;
        match known {
            Some((_, first, seq)) if first == tag => {
                let done = done.unwrap();
                assert!(done.replayed && done.seq == seq);
                return;
            }
            Some(_) => {
                return assert_eq!(done, Err(OperationError::Rejected(CommandRejection::Mismatch)));
            }
            None => {}
        }
        let done = done.unwrap();
        let seq = u64::try_from(self.log.len()).unwrap() + 1;
        assert!(!done.replayed && done.seq == seq);
        let entry = store.entries(seq - 1, 1).await.unwrap().remove(0);
        self.log.push(entry.row.what);
        if let Some(key) = key {
            self.keys.push((key, tag, seq));
        }
    }

    async fn set(&mut self, store: &SingleStore, key: u8, there: bool) {
        let key = format!("site/k{key}");
        let value = there.then(|| json!(self.log.len()));
        let change = RegisterChange {
            key: key.clone(),
            value: value.clone(),
            condition: Condition::Any,
            by: "ops".to_owned(),
        };
        let done = store.change_register(change).await;
        let live = self.registers.get(&key).is_some_and(|(value, _)| value.is_some());
        if !self.registers.contains_key(&key) && self.registers.len() >= 3 {
            let gone = self.registers.iter().filter(|(_, (value, _))| value.is_none());
            let oldest = gone.min_by_key(|(_, (_, seq))| *seq).map(|(key, _)| key.clone());
            let Some(oldest) = oldest else {
                return assert_eq!(done, Err(OperationError::Rejected(CommandRejection::Full)));
            };
            if there {
                self.registers.remove(&oldest);
            }
        }
        if !there && !live {
            return assert_eq!(done, Err(OperationError::Rejected(CommandRejection::Absent)));
        }
        let seq = u64::try_from(self.log.len()).unwrap() + 1;
        assert_eq!(done.unwrap().seq, seq);
        self.log.push(EntryChange::Config { key: key.clone(), value: value.clone() });
        self.registers.insert(key, (value, seq));
    }

    /// Checks that the store equals the model, except for removed entries.
    async fn hold(&self, store: &SingleStore) {
        let state = store.state();
        assert_eq!(state.last, u64::try_from(self.log.len()).unwrap());
        assert!(state.last - state.low_water <= 8 && state.is_healthy);
        let kept = store.entries(state.low_water, 100).await.unwrap();
        let kept: Vec<EntryChange> = kept.into_iter().map(|entry| entry.row.what).collect();
        assert_eq!(kept, self.log[usize::try_from(state.low_water).unwrap()..]);
        if let Some(older) = state.low_water.checked_sub(1) {
            let low_water = state.low_water;
            assert_eq!(store.entries(older, 1).await, Err(OperationError::Compacted { low_water }));
        }
        let sites: BTreeMap<_, _> = store.sites(state.last).into_iter().collect();
        let want: BTreeMap<_, _> =
            self.registers.iter().map(|(key, (value, _))| (key.clone(), value.clone())).collect();
        assert_eq!(sites, want);
    }
}

proptest! {
    #![proptest_config(Config { cases: 24, ..Config::default() })]
    #[test]
    fn the_store_keeps_what_was_acknowledged(steps in steps()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let folder = tempfile::tempdir().unwrap();
            let config = config(folder.path(), 8);
            let mut model = Model::default();
            for life in steps.split(|step| matches!(step, Step::Restart)) {
                with_store(&config, async |store| {
                    for step in life {
                        // The oldest keys are removed when the next batch exceeds the limit.
                        let surplus = model.keys.len().saturating_sub(6);
                        model.keys.drain(..surplus);
                        match step {
                            Step::Purge(tag, key) => model.purge(store, *tag, *key).await,
                            Step::Set(key, there) => model.set(store, *key, *there).await,
                            Step::Restart => {}
                        }
                        model.hold(store).await;
                    }
                })
                .await;
            }
        });
    }
}
