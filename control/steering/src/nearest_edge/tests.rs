//! Examples and properties of steering.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_config::shared::Location;
use meridian_control_node::sys;
use meridian_control_wire::EdgeState::{self, Healthy, Unhealthy};
use meridian_control_wire::EdgeView;
use meridian_control_wire::Intent::{self, Active, Drained};
use proptest::prelude::{ProptestConfig, Strategy, any, prop_assert, prop_assert_eq, proptest};
use proptest::sample::select;

use super::{EdgeLoads, EdgeMap, LocalHealth, rendezvous_score};
use crate::client_location::ClientLocation;

fn edge(name: &str, region: &str, at: (f64, f64), state: EdgeState, intent: Intent) -> EdgeView {
    let url = format!("http://{name}.example");
    EdgeView {
        id: name.parse().unwrap(),
        name: name.parse().unwrap(),
        region: region.parse().unwrap(),
        city: String::new(),
        location: Location(at.0, at.1),
        url: url.parse().unwrap(),
        https: None,
        admin: url.parse().unwrap(),
        peer_url: None,
        region_cache: false,
        shield: false,
        state,
        heard_ms_ago: Some(1),
        intent,
        active_requests: 0,
        requests_total: 0,
        hits_total: None,
        stale_total: None,
        errors_total: None,
        attempts_total: None,
        breakers_open: None,
        breakers_half_open: None,
        store_bytes: 0,
        store_entries: 0,
        own_purges: None,
        handed_over: None,
        unreachable_origin: None,
    }
}

fn at(label: &str) -> ClientLocation {
    let place = meridian_config::places::find_place(label).unwrap();
    ClientLocation { label: Some(label.parse().unwrap()), location: place.location }
}

fn nowhere(lat: f64, lon: f64) -> ClientLocation {
    ClientLocation { label: None, location: Location(lat, lon) }
}

fn chosen(map: &EdgeMap, asker: &ClientLocation, key: &str) -> Option<String> {
    let mut loads = EdgeLoads::new(sys::now());
    map.choose(asker, key, &mut loads).map(|(_, edge)| edge.name.to_string())
}

fn three_regions(states: [EdgeState; 3], intents: [Intent; 3]) -> EdgeMap {
    EdgeMap::of(&[
        edge("iad-1", "iad", (38.9, -77.5), states[0], intents[0]),
        edge("fra-1", "fra", (50.0, 8.5), states[1], intents[1]),
        edge("nrt-1", "nrt", (35.8, 140.4), states[2], intents[2]),
    ])
}

#[test]
fn earlier_clients_do_not_change_the_ranking() {
    let build_map = || three_regions([Healthy; 3], [Active; 3]);
    let used = build_map();
    for place in meridian_config::places::places() {
        // The same location, with measured and with estimated round trips.
        let unnamed = nowhere(place.location.0, place.location.1);
        for asker in [at(place.code), unnamed, at(place.code)] {
            assert_eq!(used.sort_regions(&asker), build_map().sort_regions(&asker), "{asker:?}");
        }
    }
}

#[test]
fn full_regions_spill_over_unless_all_are_full() {
    let busy = |name: &str, region: &str, active_requests: u64| {
        let place = meridian_config::places::find_place(region).unwrap().location;
        EdgeView { active_requests, ..edge(name, region, (place.0, place.1), Healthy, Active) }
    };
    let rows = [
        // Requests at fra-1, fra-2, iad-1 and nrt-1; the edge for Frankfurt.
        ([9, 10, 0, 0], "fra-1"),
        ([10, 9, 0, 0], "fra-2"),
        ([10, 10, 0, 0], "iad-1"),
        ([10, 11, 10, 9], "nrt-1"),
    ];
    let doubts = LocalHealth { full_at: std::num::NonZeroU32::new(10), ..LocalHealth::default() };
    let map = |[a, b, c, d]: [u64; 4]| {
        let edges = [
            busy("fra-1", "fra", a),
            busy("fra-2", "fra", b),
            busy("iad-1", "iad", c),
            busy("nrt-1", "nrt", d),
        ];
        EdgeMap::new(&edges, &doubts)
    };
    for (requests, want) in rows {
        let map = map(requests);
        assert_eq!(chosen(&map, &at("fra"), "/").as_deref(), Some(want), "{requests:?}");
        let first = map.ranking(&at("fra"), "/").into_iter().find(|ranked| ranked.usable);
        assert_eq!(first.unwrap().edge.as_str(), want, "{requests:?}");
    }
    let all_full = chosen(&map([10; 4]), &at("fra"), "/").unwrap();
    assert!(all_full.starts_with("fra"), "nobody is sent far for nothing: {all_full}");
}

#[test]
fn chooses_the_nearest_usable_region() {
    let (all, up) = ([Healthy; 3], [Active; 3]);
    let no_tokyo = [Healthy, Healthy, Unhealthy];
    let drained = [Active, Drained, Active];
    let rows = [
        // States, intents, client, edge.
        (all, up, at("nrt"), Some("nrt-1")),
        (all, up, at("lhr"), Some("fra-1")),
        (all, up, at("gru"), Some("iad-1")),
        (all, up, nowhere(-33.9, 151.2), Some("nrt-1")), // Sydney, by great circle
        (no_tokyo, up, at("nrt"), Some("iad-1")),        // measured: 152 ms to iad, 244 to fra
        (all, drained, at("fra"), Some("iad-1")),
        ([Unhealthy; 3], up, at("fra"), None),
        (all, [Drained; 3], at("fra"), None),
        ([Unhealthy, Healthy, Unhealthy], drained, at("fra"), None),
    ];
    for (states, intents, from, want) in rows {
        let map = three_regions(states, intents);
        assert_eq!(chosen(&map, &from, "/").as_deref(), want, "{states:?} {intents:?} {from:?}");
        assert_eq!(map.is_usable(), want.is_some());
    }
}

#[test]
fn lost_edges_that_are_reached_count_only_if_no_other_is_usable() {
    let edges = |states: [EdgeState; 3], intents: [Intent; 3]| {
        [
            edge("iad-1", "iad", (38.9, -77.5), states[0], intents[0]),
            edge("fra-1", "fra", (50.0, 8.5), states[1], intents[1]),
            edge("nrt-1", "nrt", (35.8, 140.4), states[2], intents[2]),
        ]
    };
    let (lost, one_left) = ([Unhealthy; 3], [Healthy, Unhealthy, Unhealthy]);
    let (up, fra_drained) = ([Active; 3], [Active, Drained, Active]);
    let rows = [
        // States, intents, edges that are reached, edges that refuse, the edge for Frankfurt.
        (lost, up, &["iad-1", "fra-1", "nrt-1"][..], None, Some("fra-1")),
        (lost, up, &["nrt-1"], None, Some("nrt-1")),
        (lost, up, &[], None, None),
        (one_left, up, &["fra-1", "nrt-1"], None, Some("iad-1")),
        (lost, fra_drained, &["iad-1", "fra-1", "nrt-1"], None, Some("iad-1")),
        (lost, fra_drained, &["fra-1"], None, None),
        (lost, up, &["fra-1", "nrt-1"], Some("fra-1"), Some("nrt-1")),
    ];
    for (states, intents, reached, refusing, want) in rows {
        let names = |names: &[&str]| names.iter().map(|name| name.parse().unwrap()).collect();
        let refusing = names(refusing.as_slice());
        let doubts = LocalHealth { reachable: names(reached), refusing, full_at: None };
        let map = EdgeMap::new(&edges(states, intents), &doubts);
        let got = chosen(&map, &at("fra"), "/");
        assert_eq!(got.as_deref(), want, "{states:?} {intents:?} {doubts:?}");
        assert_eq!(map.is_usable(), want.is_some());
    }
}

#[test]
fn prefers_measured_round_trips() {
    // From Cape Town, Frankfurt is nearer than London, but the cable ends in London.
    let map = EdgeMap::of(&[
        edge("fra-1", "fra", (50.0, 8.5), Healthy, Active),
        edge("lhr-1", "lhr", (51.5, -0.5), Healthy, Active),
    ]);
    assert_eq!(chosen(&map, &at("cpt"), "/").as_deref(), Some("lhr-1"));
    let json = serde_json::to_value(map.ranking(&at("cpt"), "/")).unwrap();
    for (n, name, ms) in [(0, "lhr-1", 143.0), (1, "fra-1", 199.0)] {
        let line = &json[n];
        assert_eq!((&line["edge"], &line["rtt_ms"]), (&name.into(), &ms.into()));
        assert_eq!(line["basis"], "round-trip table");
    }
    let unnamed = nowhere(-33.96, 18.6);
    assert_eq!(chosen(&map, &unnamed, "/").as_deref(), Some("fra-1"));
    let json = serde_json::to_value(map.ranking(&unnamed, "/")).unwrap();
    assert_eq!(json[0]["basis"], "great circle");
    let (km, ms) = (json[0]["distance_km"].as_f64().unwrap(), json[0]["rtt_ms"].as_f64().unwrap());
    assert!((9_300.0..9_450.0).contains(&km) && (100.0..200.0).contains(&ms), "{km} km, {ms} ms");
}

#[test]
fn unknown_regions_use_the_location_of_their_edge() {
    let map = EdgeMap::of(&[
        edge("lab-1", "lab", (51.5, 0.0), Healthy, Active),
        edge("fra-1", "fra", (0.0, 0.0), Healthy, Active), // the table wins
    ]);
    assert_eq!(chosen(&map, &at("lhr"), "/").as_deref(), Some("lab-1"));
    assert_eq!(map.locate(&"lab".parse().unwrap()), Some(Location(51.5, 0.0)));
    assert_eq!(map.locate(&"fra".parse().unwrap()), Some(Location(50.03, 8.57)));
    assert_eq!(map.first_location().unwrap().label.unwrap().as_str(), "fra");
    let lab = ClientLocation { label: Some("lab".parse().unwrap()), location: Location(51.5, 0.0) };
    assert_eq!(chosen(&map, &lab, "/").as_deref(), Some("lab-1"));
}

#[test]
fn rankings_state_their_reasons() {
    let map = EdgeMap::of(&[
        edge("fra-1", "fra", (50.0, 8.5), Healthy, Active),
        edge("fra-2", "fra", (50.0, 8.5), Unhealthy, Active),
        edge("fra-3", "fra", (50.0, 8.5), Healthy, Active),
        edge("iad-1", "iad", (38.9, -77.5), Healthy, Active),
        edge("nrt-1", "nrt", (35.8, 140.4), Healthy, Drained),
    ]);
    let ranking = map.ranking(&at("fra"), "/a");
    let reasons: BTreeMap<String, (bool, &str)> = ranking
        .iter()
        .map(|ranked| (ranked.edge.to_string(), (ranked.usable, ranked.reason.as_str())))
        .collect();
    let first = ranking.iter().find(|ranked| ranked.usable).unwrap();
    assert_eq!(chosen(&map, &at("fra"), "/a"), Some(first.edge.to_string()));
    assert_eq!(first.reason, "chosen: nearest, and first for this URL");
    let other = if first.edge.as_str() == "fra-1" { "fra-3" } else { "fra-1" };
    let want = "another edge of the region comes first for this URL";
    assert_eq!(reasons[other], (true, want));
    assert_eq!(reasons["fra-2"], (false, "unhealthy"));
    assert_eq!(reasons["iad-1"], (true, "farther"));
    assert_eq!(reasons["nrt-1"], (false, "its region is drained"));
    assert_eq!(reasons.values().filter(|(_, why)| why.starts_with("chosen")).count(), 1);
}

#[test]
fn loads_halve_each_second() {
    let start = sys::now();
    let map = EdgeMap::of(&[edge("a", "fra", (50.0, 8.5), Healthy, Active)]);
    let mut loads = EdgeLoads::new(start);
    for _ in 0..100 {
        map.choose(&at("fra"), "/", &mut loads).unwrap();
    }
    let edge = &map.regions[0].edges[0];
    let rows = [(999, 100), (1_000, 50), (1_999, 50), (4_000, 6), (3_600_000, 0)];
    for (ms, want) in rows {
        loads.decay(start + Duration::from_millis(ms));
        assert_eq!(loads.load(edge), want, "after {ms} ms");
    }
    loads.decay(start); // a clock that goes backwards counts as stopped
    assert_eq!(loads.load(edge), 0);
}

#[test]
fn popular_urls_spread_when_their_edge_is_crowded() {
    let names = ["a", "b", "c", "d"];
    let views: Vec<_> =
        names.iter().map(|name| edge(name, "fra", (50.0, 8.5), Healthy, Active)).collect();
    let map = EdgeMap::of(&views);
    let mut loads = EdgeLoads::new(sys::now());
    let mut order = names.to_vec();
    order.sort_by_key(|name| std::cmp::Reverse(rendezvous_score(name, "/hot")));
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for _ in 0..EdgeLoads::MIN_CAP {
        let (_, edge) = map.choose(&at("fra"), "/hot", &mut loads).unwrap();
        *counts.entry(edge.name.as_str()).or_default() += 1;
    }
    assert_eq!(counts.into_iter().collect::<Vec<_>>(), [(order[0], EdgeLoads::MIN_CAP)]);
    let (_, edge) = map.choose(&at("fra"), "/hot", &mut loads).unwrap();
    assert_eq!(edge.name.as_str(), order[1]);
}

fn any_edges() -> impl Strategy<Value = Vec<EdgeView>> {
    let regions = select(vec![("fra", 50.0, 8.5), ("iad", 38.9, -77.5), ("lab", 1.0, 2.0)]);
    let one = (regions, any::<bool>(), any::<bool>());
    proptest::collection::vec(one, 0..12).prop_map(|edges| {
        let mut views = Vec::new();
        for (n, ((region, lat, lon), healthy, active)) in edges.into_iter().enumerate() {
            let state = if healthy { Healthy } else { Unhealthy };
            let intent = if active { Active } else { Drained };
            views.push(edge(&format!("e-{n}"), region, (lat, lon), state, intent));
        }
        views
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn never_chooses_unhealthy_or_drained_edges(
        views in any_edges(),
        lat in -90.0..90.0_f64,
        lon in -180.0..180.0_f64,
        key in "/[a-z]{0,8}",
    ) {
        let map = EdgeMap::of(&views);
        let usable = |name: &str| views.iter().any(|v| v.name.as_str() == name && v.is_usable());
        let got = chosen(&map, &nowhere(lat, lon), &key);
        prop_assert_eq!(got.is_some(), views.iter().any(EdgeView::is_usable));
        if let Some(name) = &got {
            prop_assert!(usable(name), "{} of {:?}", name, views);
        }
        let ranking = map.ranking(&nowhere(lat, lon), &key);
        prop_assert_eq!(ranking.len(), views.len());
        let first = ranking.iter().find(|ranked| ranked.usable).map(|r| r.edge.to_string());
        prop_assert_eq!(first, got); // explanation and choice agree
        prop_assert!(ranking.iter().all(|ranked| ranked.usable == usable(ranked.edge.as_str())));
    }

    /// The order of two edges does not depend on others.
    #[test]
    fn new_edges_move_only_their_share_of_urls(edges in 2_usize..8, seed: u32) {
        let map = |n: usize| {
            let views: Vec<_> = (0..n)
                .map(|n| edge(&format!("e-{n}"), "fra", (50.0, 8.5), Healthy, Active))
                .collect();
            EdgeMap::of(&views)
        };
        let (before, after) = (map(edges), map(edges + 1));
        let newcomer = format!("e-{edges}");
        let keys = 2_000;
        let mut moved = 0_usize;
        for n in 0..keys {
            let key = format!("/{seed}/{n}.js?v={n}");
            let (old, new) = (chosen(&before, &at("fra"), &key), chosen(&after, &at("fra"), &key));
            if old != new {
                prop_assert_eq!(new.as_deref(), Some(newcomer.as_str()));
                moved += 1;
            }
        }
        let fair = keys / (edges + 1);
        prop_assert!((fair * 2 / 3..=fair * 4 / 3).contains(&moved), "{moved} moved, fair {fair}");
    }

    #[test]
    fn edges_never_exceed_their_cap(
        edges in 1_usize..6,
        keys in proptest::collection::vec(0_u8..4, 1..4_000),
    ) {
        let views: Vec<_> = (0..edges)
            .map(|n| edge(&format!("e-{n}"), "fra", (50.0, 8.5), Healthy, Active))
            .collect();
        let map = EdgeMap::of(&views);
        let mut loads = EdgeLoads::new(sys::now());
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        for (assigned, key) in keys.iter().enumerate() {
            let got = map.choose(&at("fra"), &format!("/{key}"), &mut loads);
            let (_, edge) = got.expect("some edge is always below the cap");
            let count = counts.entry(edge.name.to_string()).or_default();
            *count += 1;
            let average = (assigned + 1) as f64 / edges as f64;
            let cap = (1.25 * average).ceil().max(EdgeLoads::MIN_CAP as f64);
            prop_assert!(*count as f64 <= cap, "{count} at {} of {assigned}", edge.name);
        }
    }
}

#[test]
fn a_signature_in_the_path_does_not_change_the_edge() {
    let map =
        EdgeMap::of(&["a", "b", "c"].map(|name| edge(name, "fra", (50.0, 8.5), Healthy, Active)));
    for viewer in 0..20 {
        let link = format!("/_signed/ZXhwaXJlcz{viewer}/film/1.ts");
        assert_eq!(chosen(&map, &at("fra"), &link), chosen(&map, &at("fra"), "/film/1.ts"));
    }
}
