//! Plans complete clusters, and reads their configuration files like the nodes do.

use std::time::Duration;

use meridian_config::control::{Control, Front};
use meridian_config::edge::{Edge, Profile};
use meridian_config::load::load;
use meridian_config::origin::Origin;
use meridian_config::places::round_trip;
use meridian_config::role::Role;
use meridian_config::units::ByteSize;
use meridian_links::net::LinkSpec;

use super::{NodeKind, Plan};
use crate::addresses::http_url;
use crate::args::parse_args;
use crate::dir::ClusterDir;
use crate::error::UpError;
use crate::options::{Options, StartMode};
use crate::ports::Ports;

/// A plan and its folder.
fn plan(words: &[&str]) -> Result<(Plan, ClusterDir, tempfile::TempDir), UpError> {
    let words = ["meridian", "up", "--port", "0"].iter().chain(words);
    let args = parse_args(words);
    let options = Options::from_args(&args).unwrap();
    let temp = tempfile::tempdir().unwrap();
    let dir = ClusterDir::open(temp.path(), StartMode::Continue, &options.to_saved())?;
    dir.create_dirs(StartMode::Continue)?;
    let (mut ports, front) = Ports::starting_at(options.port)?;
    let authority = Some(temp.path().join("ca"));
    Ok((Plan::new(&options, &dir, &mut ports, front, authority)?, dir, temp))
}

/// The configuration of a node, read from a file.
fn read<R: Role>(plan: &Plan, dir: &ClusterDir, name: &str) -> R {
    let node = plan.nodes.iter().find(|node| node.name.as_str() == name).unwrap();
    let file = dir.node_file(&node.name);
    std::fs::write(&file, &node.config).unwrap();
    load(&file).unwrap_or_else(|violations| panic!("{violations}\n{}", node.config))
}

#[test]
fn every_node_has_a_valid_configuration() {
    let (plan, dir, _temp) = plan(&["--regions", "fra,sin", "--edges", "2"]).unwrap();
    let names: Vec<&str> = plan.nodes.iter().map(|node| node.name.as_str()).collect();
    let controls = ["control-1", "control-2", "control-3"];
    let edges = ["fra-1", "fra-2", "sin-1", "sin-2"];
    assert_eq!(names, [&["front"], &controls[..], &["origin-1"], &edges[..]].concat());
    let front: Front = read(&plan, &dir, "front");
    let control: Control = read(&plan, &dir, "control-1");
    let origin: Origin = read(&plan, &dir, "origin-1");
    let edge: Edge = read(&plan, &dir, "sin-2");
    assert!(origin.content.sample && front.trust_from);
    let regions = controls.map(|name| read::<Control>(&plan, &dir, name).region.to_string());
    assert_eq!(regions, ["fra", "sin", "fra"], "replicas stand in all regions");
    assert_eq!(control.replicas.len(), 3);
    assert_eq!((front.replicas, edge.control.unwrap().replicas), {
        let all: Vec<_> = controls.map(|name| name.parse().unwrap()).to_vec();
        (all.clone(), all)
    });
    assert_eq!(origin.region.as_str(), "fra");
    assert_eq!(edge.city.as_deref(), Some("Singapore"));
    assert!(edge.site[0].default && edge.site[0].profile == Profile::Cdn);
}

#[test]
fn nodes_get_addresses_of_links_unless_direct() {
    for words in [&[][..], &["--direct"][..]] {
        let (plan, dir, _temp) = plan(words).unwrap();
        let front: Front = read(&plan, &dir, "front");
        let control: Control = read(&plan, &dir, "control-1");
        let second: Control = read(&plan, &dir, "control-2");
        let origin: Origin = read(&plan, &dir, "origin-1");
        let edge: Edge = read(&plan, &dir, "fra-1");
        let authority = edge.origin[0].authority.as_ref().unwrap();
        assert_eq!(authority.as_str(), origin.listen.to_string(), "the origin's own");
        let rows = [
            ("front", &front.peers["control-1"], "control-1", control.listen),
            ("fra-1", &edge.peers["control-1"], "control-1", control.listen),
            ("fra-1", &edge.peers["origin-1"], "origin-1", origin.listen),
            ("control-1", &control.peers["fra-1"], "fra-1", edge.admin),
            ("control-1", &control.peers["control-2"], "control-2", second.listen),
        ];
        for (from, address, to, listen) in rows {
            let Some(links) = &plan.links else {
                assert_eq!(address.to_string(), listen.to_string(), "{from} {to}");
                continue;
            };
            let is_it = |link: &&LinkSpec| link.from.as_str() == from && link.to.as_str() == to;
            let link = links.links.iter().find(is_it).unwrap();
            assert_eq!(address.to_string(), link.listener.local_addr().unwrap().to_string());
            assert_eq!(link.dial.to_string(), listen.to_string(), "{from} {to}");
        }
        assert_eq!(plan.links.is_none(), words == ["--direct"]);
        assert_eq!(plan.cluster.net.is_none(), words == ["--direct"]);
    }
}

#[test]
fn edges_reach_shields_over_links() {
    for words in [&[][..], &["--direct"][..]] {
        let more = ["--regions", "fra,iad", "--edges", "2", "--shield", "iad"];
        let (plan, dir, _temp) = plan(&[&more, words].concat()).unwrap();
        let child: Edge = read(&plan, &dir, "fra-2");
        let parent: Edge = read(&plan, &dir, "iad-1");
        let [asks, asked] = [&child, &parent].map(|edge| edge.shield.as_ref().unwrap());
        let names: Vec<_> = asks.nodes.iter().map(|name| name.as_str()).collect();
        assert_eq!((names, asked.nodes.len()), (vec!["iad-1", "iad-2"], 0));
        assert_eq!(asks.secret_file, asked.secret_file);
        assert_eq!(child.site[0].origins[0].as_str(), "origin-1");
        let address = child.peers["iad-1"].to_string();
        let Some(links) = &plan.links else {
            assert_eq!(address, parent.listen.to_string());
            continue;
        };
        let mut between = links.links.iter();
        let link =
            between.find(|link| link.to.as_str() == "iad-1" && link.from.as_str() == "fra-2");
        let link = link.unwrap();
        assert_eq!(address, link.listener.local_addr().unwrap().to_string());
        assert_eq!(link.dial.to_string(), parent.listen.to_string());
    }
    let (plan, dir, _temp) = plan(&[]).unwrap();
    let shield = read::<Edge>(&plan, &dir, "fra-1").shield.unwrap();
    assert!(shield.nodes.is_empty() && shield.region_cache);
}

#[test]
fn the_region_cache_can_be_turned_off() {
    let (plan, dir, _temp) = plan(&["--region-cache", "no"]).unwrap();
    assert!(!read::<Edge>(&plan, &dir, "fra-1").shield.unwrap().region_cache);
}

#[test]
fn listen_exposes_only_the_site() {
    for (words, listen) in [(&[][..], "127.0.0.1"), (&["--listen", "0.0.0.0"], "0.0.0.0")] {
        let (plan, dir, _temp) = plan(words).unwrap();
        let front: Front = read(&plan, &dir, "front");
        let edge: Edge = read(&plan, &dir, "fra-1");
        let site = front.site.unwrap();
        assert_eq!((site.ip().to_string().as_str(), front.listen.ip()), (listen, edge.listen.ip()));
        assert!(front.listen.ip().is_loopback());
        assert_eq!(front.secret_file, edge.shield.map(|shield| shield.secret_file));
        let told = plan.cluster.site.unwrap();
        assert!(
            told.ends_with(&format!(":{}", site.port())) && !told.contains("0.0.0.0"),
            "{told}"
        );
    }
}

#[test]
fn https_has_ports_of_its_own_where_there_is_an_authority() {
    let (plan, dir, _temp) = plan(&["--listen", "0.0.0.0"]).unwrap();
    let front: Front = read(&plan, &dir, "front");
    let edge: Edge = read(&plan, &dir, "fra-1");
    let (front, edge) = (front.tls.unwrap(), edge.tls.unwrap());
    assert!(front.listen.ip().is_loopback(), "certificates count on this machine alone");
    assert!(front.local_authority.is_some() && front.local_authority == edge.local_authority);
    assert!(edge.http3 && front.http3);
    let told = format!("https://localhost:{}", front.listen.port());
    assert_eq!(plan.cluster.https, Some(told));
    let entry = plan.cluster.edges.iter().find(|entry| entry.name.as_str() == "fra-1").unwrap();
    assert_eq!(entry.https, Some(format!("https://{}", edge.listen)));
}

#[test]
fn delays_regions_by_half_a_round_trip() {
    let (plan, _dir, _temp) = plan(&["--rtt", "real", "--regions", "iad,fra"]).unwrap();
    let delay = |from: &str, to: &str| {
        let mut links = plan.links.as_ref().unwrap().links.iter();
        let link = links.find(|link| link.from.as_str() == from && link.to.as_str() == to);
        let base = link.unwrap().base;
        assert_eq!(base.forward, base.reverse);
        base.forward.delay
    };
    let half = round_trip("iad", "fra").unwrap() / 2;
    assert!(half > Duration::from_millis(30), "{half:?}");
    assert_eq!((delay("fra-1", "origin-1"), delay("control-1", "fra-1")), (half, half));
    assert_eq!(delay("iad-1", "origin-1"), Duration::ZERO, "in one region");
    assert_eq!(delay("front", "control-1"), Duration::ZERO, "it stands nowhere");
}

#[test]
fn distant_replicas_have_longer_timeouts() {
    let beat = |options: &[&str]| {
        let (plan, dir, _temp) = plan(options).unwrap();
        read::<Control>(&plan, &dir, "control-1").raft.heartbeat.get()
    };
    let far = round_trip("fra", "nrt").unwrap();
    assert!(beat(&["--rtt", "real"]) >= far * 2, "{far:?}");
    assert_eq!(beat(&[]), Duration::from_millis(150));
}

#[test]
fn a_foreign_server_is_the_origin_without_a_node() {
    let (plan, dir, _temp) = plan(&["http://localhost:8000", "--profile", "rfc"]).unwrap();
    assert!(plan.nodes.iter().all(|node| node.kind != NodeKind::Origin));
    let edge: Edge = read(&plan, &dir, "iad-1");
    assert_eq!(edge.origin[0].authority.as_ref().unwrap().as_str(), "localhost:8000");
    let links = &plan.links.as_ref().unwrap().links;
    let link = links.iter().find(|link| link.to.as_str() == "origin-1").unwrap();
    assert_eq!(link.dial.as_str(), "localhost:8000", "its name is looked up at each dial");
    assert_eq!(edge.site[0].profile, Profile::Rfc);
    let origin = &plan.cluster.origins[0];
    assert_eq!(origin.url, "http://localhost:8000");
    assert_eq!((&origin.admin, origin.pid, origin.region.as_str()), (&None, None, "iad"));
}

#[test]
fn an_https_server_is_reached_over_tls_behind_its_link() {
    let (plan, dir, _temp) = plan(&["https://shop.example"]).unwrap();
    let edge: Edge = read(&plan, &dir, "iad-1");
    assert_eq!(edge.origin[0].authority.as_ref().unwrap().as_str(), "shop.example:443");
    assert!(edge.origin[0].tls.is_some() && edge.peers["origin-1"].as_str().contains("127.0.0.1"));
    assert_eq!(plan.cluster.origins[0].url, "https://shop.example");
    assert_eq!(plan.cluster.content.as_deref(), Some("https://shop.example"));
}

#[test]
fn adapts_limits_to_small_stores() {
    let (small, dir, _temp) = plan(&["--capacity", "4MiB"]).unwrap();
    let edge: Edge = read(&small, &dir, "nrt-1");
    assert_eq!(edge.cache.capacity, ByteSize::mib(4));
    assert_eq!(edge.cache.max_body, ByteSize::mib(1));
    let (large, dir, _temp) = plan(&["--capacity", "2GiB"]).unwrap();
    let edge: Edge = read(&large, &dir, "nrt-1");
    assert_eq!(edge.cache.max_body, ByteSize::mib(64));
    let error = plan(&["--capacity", "1KiB"]).unwrap_err();
    assert!(error.is_usage() && error.to_string().contains("at least 1MiB"), "{error}");
}

#[test]
fn each_edge_has_a_disk_of_its_own() {
    let (with, dir, _temp) = plan(&["--regions", "fra,iad"]).unwrap();
    for name in ["fra-1", "iad-1"] {
        let disk = read::<Edge>(&with, &dir, name).disk.unwrap();
        assert_eq!(disk.capacity, ByteSize::gib(1));
        assert_eq!(disk.folder, dir.path().join("data").join(name).join("disk"));
    }
    let (without, dir, _temp) = plan(&["--disk", "off"]).unwrap();
    assert_eq!(read::<Edge>(&without, &dir, "fra-1").disk, None);
    let error = plan(&["--disk", "1MiB"]).unwrap_err();
    assert!(error.is_usage() && error.to_string().contains("disk.capacity"), "{error}");
}

#[test]
fn the_description_matches_the_nodes() {
    let (plan, dir, _temp) = plan(&[]).unwrap();
    let (cluster, node) = (&plan.cluster, |at: usize| &plan.nodes[at]);
    assert_eq!(cluster.front, http_url(node(0).listen));
    for (entry, node) in cluster.controls.iter().zip(plan.nodes.iter().skip(1)) {
        assert_eq!((&entry.name, &entry.url), (&node.name, &http_url(node.listen)));
        assert_eq!(node.health, node.listen, "a control replica has one listener");
    }
    assert_eq!(cluster.origins[0].admin, Some(http_url(node(4).health)));
    for (entry, node) in cluster.edges.iter().zip(plan.nodes.iter().skip(5)) {
        assert_eq!((&entry.name, &entry.url), (&node.name, &http_url(node.listen)));
        assert_eq!(entry.admin, http_url(node.health));
    }
    assert!(cluster.token_file.is_absolute() && cluster.token_file == dir.token_file());
    let all: std::collections::BTreeSet<_> =
        plan.nodes.iter().flat_map(|node| [node.listen, node.health]).collect();
    assert_eq!(all.len(), 2 * plan.nodes.len() - 3, "every listener has a port of its own");
}

#[test]
fn merges_control_settings_into_every_replica() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("control.toml");
    let words = ["--rtt", "real", "--control-settings", file.to_str().unwrap()];
    std::fs::write(&file, "raft.quorum_timeout = '4s'\nlimits.call_timeout = '8s'").unwrap();
    let (planned, dir, _temp) = plan(&words).unwrap();
    for name in ["control-1", "control-2", "control-3"] {
        let Control { raft, limits, .. } = read(&planned, &dir, name);
        assert_eq!(raft.quorum_timeout.get(), Duration::from_secs(4));
        assert_eq!(limits.call_timeout.get(), Duration::from_secs(8));
        assert_eq!(raft.secret, Some(dir.replica_secret_file()));
        assert!(raft.heartbeat.get() > Duration::from_millis(150), "--rtt real still applies");
    }
    let rows = [
        ("raft.quorum_timeout = '4s'", "must be below limits.call_timeout"),
        ("raft.quorum_timeot = '1s'", "quorum_timeot"),
        ("health = 1", "health"),
    ];
    for (text, want) in rows {
        std::fs::write(&file, text).unwrap();
        let error = plan(&words).err().unwrap().to_string();
        assert!(error.contains(want) && error.contains("control.toml"), "{text}: {error}");
    }
}
