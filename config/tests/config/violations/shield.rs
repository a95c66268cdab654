//! Checks of `[shield]`.

use std::path::Path;

use meridian_config::cluster_check::check_cluster;
use meridian_config::edge::Edge;
use meridian_config::load::{parse, parse_any};

use crate::violations::edge::EDGE;
use crate::violations::rows::{check, laid_over, violations};

#[test]
fn shields_are_other_edges_with_addresses() {
    let row = |nodes: &str| format!("shield = {{ nodes = {nodes}, secret_file = 's' }}");
    let base = format!("{EDGE}[[origin]]\nname = \"iad-1\"\n");
    let base = base.replacen("[peers]", "[peers]\niad-1 = \"127.0.0.1:8085\"", 1);
    let bounds = "shield = { secret_file = 's', catch_up = '0s' }";
    check::<Edge>(&base, &[(&row("[]"), ""), (&row("['iad-1']"), ""), (bounds, "")]);
    let taken = "site[0].origins = ['iad-1']";
    let rows = [
        (row("['fra-2']"), "shield.nodes[0] = 'fra-2': names no [[origin]]: add one with"),
        (row("['iad-1', 'iad-1']"), "shield.nodes[1] = 'iad-1': duplicates the entry"),
        (row("['fra-1']"), "shield.nodes[0] = 'fra-1': is this edge itself"),
        (row("['iad-1']") + " & " + taken, "shield.nodes[0] = 'iad-1': is an origin of site shop"),
        (row("['iad-1']") + " & origin[1].tls = {}", "shield.nodes[0] = 'iad-1': has [origin.tls]"),
        (row("['iad-1']") + " & origin[1].h2c = true", "shield.nodes[0] = 'iad-1': has h2c"),
        (
            row("['iad-1']") + " & origin[1].buffer_uploads = true",
            "shield.nodes[0] = 'iad-1': has buffer_uploads",
        ),
        (
            row("['iad-1']") + " & origin[1].retry.idempotency_keys = true",
            "shield.nodes[0] = 'iad-1': has retry.idempotency_keys",
        ),
        (
            "shield = { secret_file = '' }".to_owned(),
            "shield.secret_file = '': must be a non-empty path",
        ),
        (bounds.replace("0s", "11s"), "shield.catch_up = '11s': must be"),
        (
            bounds.replace("'0s'", "'0s', handover_timeout = '5s'"),
            "shield.handover_timeout = '5s': has no effect",
        ),
    ];
    for (settings, want) in rows {
        let found = violations::<Edge>(&base, &settings);
        assert!(found.iter().any(|reported| reported.contains(want)), "{settings}: {found:?}");
    }
}

const MEMBER: &str = "control = { replicas = ['control-1'], token_file = 't' } & \
                      shield = { secret_file = 's', region_cache = true }";

#[test]
fn listed_edges_need_a_control_plane_and_an_address() {
    let base = laid_over(EDGE, MEMBER);
    let wildcard = "listen = '0.0.0.0:8081'";
    let rows = [
        ("control-", "shield.region_cache = true: needs [control]"),
        ("shield.announce = true & control-", "shield.announce = true: needs [control]"),
        ("shield.announce = true & shield.nodes = ['x']", "cannot be combined with nodes"),
        ("shield.peer_url = 'http://a:1' & shield.region_cache-", "has no effect without"),
        ("shield.peer_url = 'https://a:1'", "edges use [identity] for TLS"),
        ("shield.peer_url = 'http://0.0.0.0:1'", "not a wildcard"),
        ("shield.peer_url = 'http://[::]:1'", "not a wildcard"),
        (wildcard, "shield.peer_url: is required"),
        (&format!("{wildcard} & admin_url = 'http://0.0.0.0:1'"), "shield.peer_url: is required"),
    ];
    for (settings, want) in rows {
        let found = violations::<Edge>(&base, settings);
        assert!(found.iter().any(|reported| reported.contains(want)), "{settings}: {found:?}");
    }
    for url in ["a:1", "http://a", "http://a:0", "http://a:1/b", "http://u@a:1", "http://[a]:1"] {
        let found = violations::<Edge>(&base, &format!("shield.peer_url = '{url}'"));
        assert!(matches!(&found[..], [one] if one.contains("http://host:port")), "{found:?}");
    }
    check::<Edge>(&base, &[("listen = '127.0.0.1:0'", ""), ("shield.announce = true", "")]);
}

#[test]
fn the_default_peer_url_leads_to_the_listener() {
    let rows = [
        ("admin_url = 'http://other:1'", "http://127.0.0.1:8081"),
        ("listen = '0.0.0.0:80' & admin_url = 'https://fra-1:9081/'", "http://fra-1:80"),
        ("listen = '[::]:80' & admin_url = 'http://[fd00::7]'", "http://[fd00::7]:80"),
        ("listen = '0.0.0.0:80' & shield.peer_url = 'http://[::1]:8'", "http://[::1]:8"),
    ];
    for (settings, want) in rows {
        let text = laid_over(EDGE, &format!("{MEMBER} & {settings}"));
        let edge = parse::<Edge>(&text, Path::new("f")).unwrap();
        let url = edge.shield.unwrap().find_peer_url(edge.listen, edge.admin_url.as_deref());
        assert_eq!(url.as_deref(), Some(want));
    }
}

#[test]
fn two_edges_cannot_share_a_peer_url() {
    let edge = |name: &str, url: &str| {
        let text =
            laid_over(EDGE, &format!("{MEMBER} & name = '{name}' & shield.peer_url = '{url}'"));
        (name.to_owned(), parse_any(&text, Path::new(name)).unwrap())
    };
    assert_eq!(check_cluster(&[edge("a", "http://a:1"), edge("b", "http://b:1")]), Ok(()));
    let found = check_cluster(&[edge("a", "http://lb:1"), edge("b", "http://lb:1/")]).unwrap_err();
    assert!(found.to_string().contains("is also that of the edge in a"), "{found}");
}
