//! A purge holds for the URL that a client sees and for the one that it was rewritten to, compared with a list of all
//! purges: with sweeps, restarts, and responses that several URLs lead to.

use std::collections::HashMap;
use std::sync::Arc;

use proptest::prelude::*;

use crate::purge::client_targets::ClientTargets;
use crate::purge::epochs::{EpochLimits, Epochs, PurgeMark, PurgeState, Tags};
use crate::purge::selector::{PurgeStrength, Resource, Selector};
use crate::store::key::{add_client_targets, resource};

const LIMITS: EpochLimits = EpochLimits { selectors: 1_000, shards: 2 };

/// What the key of a rewritten response names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Keys {
    BothPlaces,
    /// The broken variant: only the place that it came from.
    OnePlace,
}

#[derive(Debug, Clone)]
enum Event {
    /// A request for the first URL, which a rule leads to the second.
    Request(&'static str, &'static str),
    PurgeUrl(&'static str, bool),
    PurgePrefix(&'static str, bool),
    Sweep,
    Restart,
}

/// An edge that stores what it fetches, and its origin, whose content changes with each event.
struct World {
    keys: Keys,
    epochs: Arc<Epochs>,
    stored: HashMap<String, (usize, PurgeMark)>,
    /// The last event that purged each URL.
    purged: HashMap<&'static str, usize>,
}

impl World {
    fn new(keys: Keys) -> Self {
        let (stored, purged) = (HashMap::new(), HashMap::new());
        Self { keys, epochs: Epochs::new(LIMITS, 5), stored, purged }
    }

    /// Whether the law holds: a client gets nothing that is older than a purge of either URL.
    fn play(&mut self, now: usize, event: &Event) -> bool {
        match *event {
            Event::Request(seen, from) => {
                let mut key = format!("shop http  {from}");
                if self.keys == Keys::BothPlaces && seen != from {
                    add_client_targets(&mut key, Some(&ClientTargets::prepend(seen, None)));
                }
                let made = self.answer(now, &key);
                return [seen, from].iter().all(|url| self.purged.get(url) <= Some(&made));
            }
            Event::PurgeUrl(target, soft) => {
                self.epochs.apply([Selector::Url(at(target))], strength(soft));
                self.purged.insert(target, now);
            }
            Event::PurgePrefix(path, soft) => {
                self.epochs.apply([Selector::Prefix { site: None, path }], strength(soft));
                let hit = URLS.into_iter().filter(|url| url.starts_with(path));
                self.purged.extend(hit.map(|url| (url, now)));
            }
            Event::Sweep => {
                let sweep = self.epochs.begin_sweep();
                for (key, (_, mark)) in &self.stored {
                    self.epochs.update_mark(mark, || resource(key));
                }
                self.epochs.end_sweep(sweep, None);
            }
            Event::Restart => {
                // What a sweep has marked is dropped from the store before its selectors are forgotten.
                let is_left = |key: &str, mark: &PurgeMark| {
                    self.epochs.purge_state(mark, || resource(key)) == PurgeState::Current
                };
                self.stored.retain(|key, (_, mark)| is_left(key, mark));
                let kept = self.epochs.snapshot();
                self.epochs = Epochs::restore(LIMITS, 5, kept);
                for (_, mark) in self.stored.values_mut() {
                    *mark =
                        PurgeMark::new(self.epochs.map_disk_stamp(mark.stamp()), Tags::default());
                }
            }
        }
        true
    }

    /// The event at which the answer was made.
    fn answer(&mut self, now: usize, key: &str) -> usize {
        if let Some((made, mark)) = self.stored.get(key)
            && self.epochs.purge_state(mark, || resource(key)) == PurgeState::Current
        {
            return *made;
        }
        let mark = PurgeMark::new(self.epochs.stamp().epoch(), Tags::default());
        self.stored.insert(key.to_owned(), (now, mark));
        now
    }
}

const URLS: [&str; 5] = ["/a/1", "/a/2", "/b/1", "/b/2", "/b/1?x"];

fn at(target: &str) -> Resource<'_> {
    Resource { site: "shop", host: "", target }
}

const fn strength(soft: bool) -> PurgeStrength {
    if soft { PurgeStrength::Soft } else { PurgeStrength::Hard }
}

fn event() -> impl Strategy<Value = Event> {
    let url = || prop::sample::select(URLS.to_vec());
    let prefix = prop::sample::select(vec!["/", "/a/", "/b", "/b/1", "/c"]);
    prop_oneof![
        6 => (url(), url()).prop_map(|(seen, from)| Event::Request(seen, from)),
        2 => (url(), any::<bool>()).prop_map(|(url, soft)| Event::PurgeUrl(url, soft)),
        2 => (prefix, any::<bool>()).prop_map(|(path, soft)| Event::PurgePrefix(path, soft)),
        1 => Just(Event::Sweep),
        1 => Just(Event::Restart),
    ]
}

proptest! {
    #[test]
    fn purges_hold_for_both_urls(events in prop::collection::vec(event(), 0..60)) {
        let mut world = World::new(Keys::BothPlaces);
        for (now, event) in events.iter().enumerate() {
            prop_assert!(world.play(now, event), "{event:?}, the event {now} of {events:?}");
        }
    }
}

/// Negative control: a key that names only one place loses purges of the other.
#[test]
fn the_law_catches_keys_that_name_one_place() {
    for purge in [Event::PurgeUrl("/a/1", false), Event::PurgePrefix("/a/", true)] {
        let events = [Event::Request("/a/1", "/b/1"), purge, Event::Request("/a/1", "/b/1")];
        let holds = |keys| {
            let mut world = World::new(keys);
            events.iter().enumerate().all(|(now, event)| world.play(now, event))
        };
        assert!(holds(Keys::BothPlaces) && !holds(Keys::OnePlace), "{events:?}");
    }
}
