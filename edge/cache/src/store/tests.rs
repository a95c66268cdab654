//! Variants, purges and updates of stored responses.

use std::sync::Mutex;

use bytes::Bytes;
use meridian_edge_base::sys::clock::Clock;
use meridian_edge_http::clock::SystemClock;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::identity::ClientIdentity;
use meridian_edge_semantics::policy::Policy;
use meridian_edge_semantics::verdict::{Request, Source, Storable, Verdict, judge};

use super::*;
use crate::purge::epochs::{EpochLimits, PurgeMark};
use crate::purge::selector::{PurgeStrength, Selector};
use crate::store::commit::NewEntry;

/// A tier behind the store that has one URL.
#[derive(Debug, Default)]
struct Copies(Mutex<Vec<CacheObject>>);

impl LowerTier<CacheObject> for Copies {
    fn min_uses(&self) -> u8 {
        1
    }

    fn admits(&self, _stored: &CacheObject) -> bool {
        false
    }

    fn remember_uses(&self, _key: &str, _uses: u8) {}

    fn persist(&self, variants: &[CacheObject]) {
        variants.iter().for_each(|stored| stored.set_copy_state(CopyState::Current));
        *self.0.lock().unwrap() = variants.to_vec();
    }

    fn invalidate(&self, _key: &str) {
        self.0.lock().unwrap().clear();
    }

    fn oldest_stamp(&self) -> Option<u64> {
        None
    }
}

const LIMITS: EpochLimits = EpochLimits { selectors: 100, shards: 1 };

fn store() -> (Store, Arc<Epochs>) {
    let epochs = Epochs::new(LIMITS, 1);
    (Store::new(&CacheConfig::default(), 0, Arc::clone(&epochs)), epochs)
}

/// A response with a lifetime of one hour, a `tag`, and `Vary: Plan`, for a request with `Plan:
/// plan`.
fn response(epochs: &Arc<Epochs>, plan: &str, tag: &str, now: Now) -> NewEntry {
    selecting("plan", epochs, plan, tag, now)
}

fn selecting(vary: &str, epochs: &Arc<Epochs>, plan: &str, tag: &str, now: Now) -> NewEntry {
    let (request, mut fields) = (fields(plan), HeaderMap::new());
    for (name, value) in [("cache-control", "max-age=3600"), ("vary", vary)] {
        fields.insert(name, value.parse().unwrap());
    }
    let head = judge_page(&request, &fields, now);
    let mark = PurgeMark::new(epochs.stamp().epoch(), epochs.hash_tags([tag].into_iter()));
    let key = CacheKey::from("s http  /k");
    NewEntry::new(&key, head, &HeaderMap::new(), StoredBody::One(Bytes::new()), mark)
}

fn judge_response(request: &HeaderMap, status: u16, response: &HeaderMap, now: Now) -> Verdict {
    let identity = &ClientIdentity::default();
    let request =
        Request { headers: request, identity, keeps_codings: false, has_site_authorization: false };
    let response = ResponseView { status: status.try_into().unwrap(), headers: response };
    let times = ExchangeTimes { sent: now, received: now, is_age_reliable: false };
    judge(&request, Source::Get, &response, &Policy::cdn(), &times)
}

/// The head of a cacheable 200.
pub(crate) fn judge_page(request: &HeaderMap, response: &HeaderMap, now: Now) -> Storable {
    judge_response(request, 200, response, now).new.unwrap().finish(|| response.clone())
}

impl Store {
    fn insert(&self, entry: NewEntry, request: &HeaderMap) {
        self.commit(&self.issue_ticket(&CacheKey::from(entry.key())), entry, request);
    }
}

fn fields(plan: &str) -> HeaderMap {
    HeaderMap::from_iter([(http::HeaderName::from_static("plan"), plan.parse().unwrap())])
}

/// The result of a lookup with `Plan: plan`: the remaining lifetime, or why there is none.
fn found(store: &Store, plan: &str, now: Now) -> String {
    match store.lookup("s http  /k", &fields(plan), now) {
        Lookup::Found(stored) => format!("ttl={}", stored.head().ttl(now)),
        Lookup::VaryMiss => "vary-miss".to_owned(),
        Lookup::UriMiss => "uri-miss".to_owned(),
    }
}

#[test]
fn cache_api_entries_evict_only_those_of_their_site() {
    let epochs = Epochs::new(LIMITS, 1);
    let config = CacheConfig::with_capacity("1MiB".parse().unwrap());
    let store = Store::new(&config, 0, epochs);
    let request = HeaderMap::new();
    let fresh =
        HeaderMap::from_iter([(http::header::CACHE_CONTROL, "max-age=60".parse().unwrap())]);
    let key = |site: &str, n: usize| format!("{site} http;function=cache-{n}  /k");
    let put = |site, n, size| {
        let key = CacheKey::from(key(site, n).as_str());
        let head = judge_page(&request, &fresh, SystemClock.now());
        let body = StoredBody::One(vec![0; size].into());
        let mark = PurgeMark::new(0, Vec::new().into());
        let entry = NewEntry::new(&key, head, &HeaderMap::new(), body, mark);
        store.commit_in_quota(&store.issue_ticket(&key), entry, &request, 0.1)
    };
    let list = |site| (0..100).filter(|n| store.contains(&key(site, *n))).collect::<Vec<_>>();
    assert!(put("quiet", 0, 30_000));
    assert!((0..98).all(|n| put("busy", n, 30_000)));
    assert_eq!((list("quiet"), list("busy")), (vec![0], vec![95, 96, 97]));
    store.invalidate(&key("busy", 96));
    assert!(put("busy", 98, 30_000));
    assert_eq!(list("busy"), [95, 97, 98], "a deleted entry frees its room");
    assert!(!put("busy", 99, 110_000));
    assert_eq!(list("busy"), [95, 97, 98], "a refused entry evicts nothing");
}

#[test]
fn a_response_without_vary_replaces_only_the_selected_one() {
    let ((store, epochs), now) = (store(), SystemClock.now());
    let varies = |plan| match store.lookup("s http  /k", &fields(plan), now) {
        Lookup::Found(stored) => !stored.head().vary.is_empty(),
        Lookup::VaryMiss | Lookup::UriMiss => panic!("{plan}: nothing is stored for it"),
    };
    for plan in ["free", "paid"] {
        store.insert(response(&epochs, plan, "t", now), &fields(plan));
    }
    for (plan, left) in [("team", 3), ("free", 2), ("free", 2)] {
        store.insert(selecting("", &epochs, plan, "t", now), &fields(plan));
        assert_eq!(store.variants("s http  /k").len(), left, "{plan}");
        assert!(!varies(plan) && varies("paid"), "{plan}");
    }
}

#[test]
fn purges_apply_to_variants_until_a_sweep_drops_them() {
    let ((store, epochs), now) = (store(), SystemClock.now());
    let key = CacheKey::from("s http  /k");
    for (plan, tag) in [("free", "red"), ("paid", "blue"), ("team", "green")] {
        store.insert(response(&epochs, plan, tag, now), &fields(plan));
    }
    let late = response(&epochs, "free", "red", now);
    epochs.apply([Selector::Tag("red")], PurgeStrength::Hard);
    epochs.apply([Selector::Tag("blue")], PurgeStrength::Soft);
    store.insert(late, &fields("free")); // purged while it arrived
    for round in 0..2 {
        assert_eq!(found(&store, "free", now), "vary-miss", "{round}");
        assert_eq!(found(&store, "paid", now), "ttl=0", "{round}");
        assert_eq!(found(&store, "team", now), "ttl=3600", "{round}");
        assert_eq!(store.sweep(|| true), usize::from(round == 0));
        assert_eq!(epochs.selector_count(), 0);
        assert_eq!(store.variants(key.as_str()).len(), 2);
    }
    epochs.apply([Selector::Site("s")], PurgeStrength::Hard);
    assert_eq!(found(&store, "team", now), "uri-miss");
    assert_eq!(store.sweep(|| true), 2);
    assert_eq!(store.stats().urls, 0);
}

#[test]
fn invalidation_also_blocks_responses_in_flight() {
    for (by_epoch, want) in [(false, "ttl=3600"), (true, "uri-miss")] {
        let (store, epochs) = store();
        let (now, key) = (SystemClock.now(), CacheKey::from("s http  /k"));
        let under_way = response(&epochs, "a", "t", now);
        if by_epoch {
            epochs.apply([Selector::Url(key.resource())], PurgeStrength::Hard);
        }
        store.invalidate(key.as_str());
        store.insert(under_way, &fields("a"));
        assert_eq!(found(&store, "a", now), want);
    }
}

#[test]
fn updates_see_each_variant_once() {
    let (store, epochs) = store();
    let (now, key) = (SystemClock.now(), CacheKey::from("s http  /k"));
    for (plan, tag) in [("a", "red"), ("b", "blue"), ("c", "blue")] {
        store.insert(response(&epochs, plan, tag, now), &fields(plan));
    }
    epochs.apply([Selector::Tag("red")], PurgeStrength::Hard);
    let seen = std::cell::Cell::new(0);
    store.update(&key, |stored| {
        seen.set(seen.get() + 1);
        if stored.head().vary.matches(&fields("b")) {
            VariantUpdate::Drop
        } else {
            VariantUpdate::Replace(stored.to_outdated(now))
        }
    });
    assert_eq!(seen.get(), 2);
    let found = ["a", "b", "c"].map(|plan| found(&store, plan, now));
    assert_eq!(found, ["vary-miss", "vary-miss", "ttl=0"]);
}

#[test]
fn what_was_superseded_is_fresh_nowhere() {
    let (epochs, now) = (Epochs::new(LIMITS, 1), SystemClock.now());
    let behind = Arc::new(Copies::default());
    let store =
        Store::new(&CacheConfig::default(), 0, Arc::clone(&epochs)).with_lower_tier(Some(&behind));
    let copied = || -> Vec<i64> {
        behind.0.lock().unwrap().iter().map(|stored| stored.head().ttl(now)).collect()
    };
    store.insert(response(&epochs, "free", "t", now), &fields("free"));
    assert_eq!(found(&store, "free", now), "ttl=3600");
    assert_eq!(copied(), [3_600]);
    let key = CacheKey::from("s http  /k");
    store.update(&key, |stored| VariantUpdate::Replace(stored.to_superseded(now).unwrap()));
    assert_eq!(found(&store, "free", now), "ttl=0");
    assert!(copied().iter().all(|ttl| *ttl == 0), "{:?}", copied());
}

#[test]
fn copies_of_stale_responses_stay_if_they_are_alike() {
    let (epochs, now) = (Epochs::new(LIMITS, 1), SystemClock.now());
    let fresh = response(&epochs, "free", "t", now);
    fresh.set_copy_state(CopyState::Current);
    let stale = fresh.to_outdated(now);
    let copied =
        |new: NewEntry, before: &CacheObject| new.mark_refresh_of(before, now).copy_state();
    assert_eq!(copied(response(&epochs, "free", "t", now), &stale), CopyState::Stale);
    assert_eq!(
        copied(response(&epochs, "free", "t", now), &fresh),
        CopyState::Missing,
        "it is fresh"
    );
    assert_eq!(
        copied(response(&epochs, "free", "u", now), &stale),
        CopyState::Missing,
        "other purges"
    );
    let other = selecting("", &epochs, "free", "t", now);
    assert_eq!(copied(other, &stale), CopyState::Missing, "other requests");
}

#[test]
fn dropped_variants_are_dropped_from_copies() {
    let (epochs, now) = (Epochs::new(LIMITS, 1), SystemClock.now());
    let behind = Arc::new(Copies::default());
    let store =
        Store::new(&CacheConfig::default(), 0, Arc::clone(&epochs)).with_lower_tier(Some(&behind));
    for plan in ["free", "paid"] {
        store.insert(response(&epochs, plan, "t", now), &fields(plan));
    }
    assert_eq!(behind.0.lock().unwrap().len(), 2);
    store.update(&CacheKey::from("s http  /k"), |stored| {
        if stored.head().vary.matches(&fields("free")) {
            VariantUpdate::Drop
        } else {
            VariantUpdate::Keep
        }
    });
    assert_eq!(behind.0.lock().unwrap().len(), 1);
}

#[test]
fn a_withdrawal_hides_all_variants_and_voids_running_fetches() {
    let (epochs, now) = (Epochs::new(LIMITS, 1), SystemClock.now());
    let behind = Arc::new(Copies::default());
    let store =
        Store::new(&CacheConfig::default(), 0, Arc::clone(&epochs)).with_lower_tier(Some(&behind));
    let key = CacheKey::from("s http  /k");
    for plan in ["free", "paid"] {
        store.insert(response(&epochs, plan, "t", now), &fields(plan));
    }
    let refuse = || {
        let finding = judge_response(&fields("free"), 403, &HeaderMap::new(), now).old;
        let ticket = store.issue_ticket(&key);
        store.apply_finding(
            &key,
            &ticket,
            &finding,
            &fields("free"),
            &ClientIdentity::default(),
            now,
        )
    };
    let slow_fetch = store.issue_ticket(&key);
    assert_eq!(refuse().len(), 2);
    store.commit(&slow_fetch, response(&epochs, "team", "t", now), &fields("team"));
    assert_eq!(["free", "paid", "team"].map(|plan| found(&store, plan, now)), ["uri-miss"; 3]);
    assert!(behind.0.lock().unwrap().iter().all(CacheObject::is_withdrawn), "the disk skips those");

    let overtaken = store.issue_ticket(&key);
    refuse();
    assert_eq!(store.reinstate(&key, &overtaken, |_| true), None);
    assert_eq!(
        store.reinstate(&key, &store.issue_ticket(&key), |head| head.status == 200),
        Some(2)
    );
    assert_eq!(found(&store, "paid", now), "ttl=3600");
}
