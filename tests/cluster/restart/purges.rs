//! What was purged is never answered from the disk: by each selector, and whenever the purge came.

use bytes::Bytes;
use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::{Node, address};
use meridian_tests::origin::status;
use meridian_tests::size::choose_size;
use serde_json::{Value, json};

use super::{Conditions, World, first, loaded};

/// When a purge comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum When {
    /// Just before the edge is killed.
    Before,
    /// While it is away.
    Away,
    /// When it is back, and the pages are only on its disk.
    Back,
}

/// Pages of hard and of soft purges, and their header fields.
const PAGES: [(&str, &[(&str, &str)]); 10] = [
    ("/hard/url", &[]),
    ("/hard/prefix/one", &[]),
    ("/hard/tag", &[("surrogate-key", "hard-tag other")]),
    ("/hard/label", &[("cache-tag", "hard-label,other")]),
    ("/hard/none", &[]),
    ("/soft/url", &[]),
    ("/soft/prefix/one", &[]),
    ("/soft/tag", &[("surrogate-key", "soft-tag other")]),
    ("/soft/label", &[("cache-tag", "soft-label,other")]),
    ("/soft/none", &[]),
];

/// Purges of four pages each, in one way.
fn narrow(soft: bool) -> Vec<Value> {
    let name = if soft { "soft" } else { "hard" };
    let order = |selector: &str, value: String| json!({ selector: value, "soft": soft });
    vec![
        order("url", format!("/{name}/url")),
        order("prefix", format!("/{name}/prefix/")),
        order("tag", format!("{name}-tag")),
        order("tag", format!("{name}-label")),
    ]
}

/// What a purge does to a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Nothing,
    /// A condition may keep it.
    Soft,
    Hard,
}

/// The effect on a page.
type EffectOn = fn(&str) -> Effect;

/// The orders of a round, and their effect on each page.
fn rounds(host: &str) -> Vec<(Vec<Value>, EffectOn)> {
    let by_name = |path: &str| match path {
        "/hard/none" | "/soft/none" => Effect::Nothing,
        _ if path.starts_with("/soft") => Effect::Soft,
        _ => Effect::Hard,
    };
    vec![
        ([narrow(false), narrow(true)].concat(), by_name),
        (vec![json!({"host": host})], |_| Effect::Hard),
        (vec![json!({"host": host, "soft": true})], |_| Effect::Soft),
        (vec![json!({"all": true})], |_| Effect::Hard),
        (vec![json!({"all": true, "soft": true})], |_| Effect::Soft),
    ]
}

#[tokio::test]
async fn what_was_purged_is_never_answered_from_the_disk() {
    // After the narrow purges the pages differ, so a hard purge of all of them must follow.
    check_purges(When::Before, &[0, 1, 2, 3, 4]).await;
    check_purges(When::Away, &[0, 1, 4]).await;
    check_purges(When::Back, &[0, 3, 2]).await;
}

#[tokio::test]
async fn own_invalidations_and_changed_keys_outlast_a_kill() {
    let mut world = World::direct().await;
    world.be_patient("fra-1");
    check_own_invalidations(&mut world).await;
    check_changed_cache_keys(&mut world).await;
}

/// Plays the rounds with the numbers in `sample`, or all of them at full size.
async fn check_purges(when: When, sample: &[usize]) {
    let mut world = World::direct().await;
    world.be_patient("fra-1");
    for (path, fields) in PAGES {
        world.offer(path, Conditions::Hold, fields);
    }
    let mut edge = world.cluster.edge("fra");
    let host = address(&edge.url).to_owned();
    let rounds = rounds(&host);
    for number in choose_size(sample.to_vec(), (0..rounds.len()).collect()) {
        let (orders, effect) = &rounds[number];
        world.keep(&edge, &PAGES.map(|(path, _)| path)).await;
        let old = edge.get("/hard/none").await.text().to_owned();
        let new = world.change();
        if when == When::Before {
            purge(&world, orders).await;
        }
        let away = world.kill("fra-1").await;
        let killed = away.killed.clone();
        if when == When::Away {
            for order in orders {
                world.control.purge(order, "ack=none").await;
            }
        }
        drop(away);
        loaded(&edge).await;
        if when == When::Back {
            world.cluster.wait_for_restart(&killed).await;
            purge(&world, orders).await;
        }
        for (path, _) in PAGES {
            check(&world, &edge, path, effect(path), &old, &new, orders).await;
        }
        edge = world.cluster.wait_for_restart(&killed).await;
    }
}

async fn purge(world: &World, orders: &[Value]) {
    for order in orders {
        world.control.purge_everywhere(order).await;
    }
}

/// The first answer for a page after the restart, and what it took.
async fn check(
    world: &World,
    edge: &Node,
    path: &str,
    effect: Effect,
    old: &str,
    new: &str,
    orders: &[Value],
) {
    let before = world.origin.count(path);
    let reply = first(edge, path).await;
    let asked = world.origin.requests(path).split_off(before);
    let conditions: Vec<bool> =
        asked.iter().map(|seen| seen.header("if-none-match").is_some()).collect();
    let (text, want) = match effect {
        Effect::Nothing => (old, &[][..]),
        Effect::Soft => (old, &[true][..]),
        Effect::Hard => (new, &[false][..]),
    };
    assert_eq!(reply.text(), text, "{orders:?}, {path}: {}", reply.cache_status());
    assert_eq!(conditions, want, "{orders:?}, {path}: {}", reply.cache_status());
    assert_eq!(reply.is_hit(), effect == Effect::Nothing, "{path}: {}", reply.cache_status());
}

/// What an edge has invalidated itself stays invalid. No control replica tells these purges again.
async fn check_own_invalidations(world: &mut World) {
    let pages = [
        ("/form", &[][..]),
        ("/member", &[("cache-groups", "\"cart\"")]),
        ("/stranger", &[("cache-groups", "\"news\"")]),
    ];
    for (path, fields) in pages {
        world.offer(path, Conditions::Hold, fields);
    }
    let changes = status(204).header("cache-group-invalidation", "\"cart\"");
    world.origin.script("/order", changes);
    let edge = world.cluster.edge("fra");
    world.keep(&edge, &pages.map(|(path, _)| path)).await;
    let (old, new) = (world.current(), world.change());
    for path in ["/form", "/order"] {
        let url = format!("{}{path}", edge.url);
        let reply = Client::request(Method::POST, &url, &[], Bytes::new()).await;
        assert!(reply.status.is_success(), "{reply:?}");
    }
    let killed = world.cluster.kill("fra-1"); // at once after the answers
    let back = world.cluster.wait_for_restart(&killed).await;
    loaded(&back).await;
    assert_eq!(back.get("/form").await.text(), new);
    assert_eq!(back.get("/member").await.text(), new);
    let other = back.get("/stranger").await;
    assert!(other.is_hit() && other.text() == old, "{other:?}");
}

/// A site that writes its keys in another way for a while does not get back what it had before.
async fn check_changed_cache_keys(world: &mut World) {
    world.offer("/page", Conditions::Hold, &[]);
    let edge = world.cluster.edge("fra");
    world.configure(&edge, json!({"preserve_host": false})).await;
    world.keep(&edge, &["/page"]).await;
    let new = world.change();
    world.configure(&edge, json!({"preserve_host": true})).await;
    let killed = world.cluster.kill("fra-1");
    let back = world.cluster.wait_for_restart(&killed).await;
    loaded(&back).await;
    world.configure(&back, json!({"preserve_host": false})).await;
    let reply = back.get("/page").await;
    assert_eq!(reply.text(), new, "{}", reply.cache_status());
}
