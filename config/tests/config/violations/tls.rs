//! Checks of `[tls]`, `[[certificate]]`, and what a site says of HTTPS.

use std::path::Path;

use meridian_config::edge::Edge;
use meridian_config::load::parse;

use crate::violations::edge::EDGE;
use crate::violations::rows::{check, violations};

const LISTENS: &str = "tls = { listen = '127.0.0.1:8443' }";
const SHOWS: &str = "certificate = [{ chain = 'a.pem', key = 'a.key' }]";

/// Checks rows of settings and a part of the only violation; an empty part means none.
fn rows(rows: &[(String, &str)]) {
    for (settings, want) in rows {
        if want.is_empty() {
            check::<Edge>(EDGE, &[(settings, "")]);
            continue;
        }
        let found = violations::<Edge>(EDGE, settings);
        assert!(found.len() == 1 && found[0].contains(want), "{settings}: {found:?}");
    }
}

#[test]
fn https_needs_a_listener_and_a_certificate() {
    let row = |settings: &str| format!("{LISTENS} & {SHOWS} & {settings}");
    rows(&[
        (row("tls.min_version = '1.3'"), ""),
        (LISTENS.to_owned(), "f: tls: needs a [[certificate]] with chain and key"),
        (format!("{LISTENS} & tls.local_authority = 'ca'"), ""),
        (row("tls.local_authority = ''"), "tls.local_authority = '': must be a non-empty path"),
        (SHOWS.to_owned(), "f: certificate[0]: needs a [tls] with listen, the address for HTTPS"),
        (row("tls.public_port = 443"), ""),
        (row("tls.public_port = 0"), "tls.public_port = 0: must be"),
        (row("tls.http3 = true"), ""),
        (row("tls.http3 = 'on'"), "tls.http3 = 'on': must be"),
        (row("tls.min_version = '1.1'"), "must be one of '1.2', '1.3'"),
        (row("tls.handshake_timeout = '1ms'"), "tls.handshake_timeout = '1ms': must be at least"),
        (row("tls.max_handshakes = 65537"), "tls.max_handshakes = 65537: must be at most 65536"),
        (
            row("tls.listen = '0.0.0.0:8081'"),
            "tls.listen = '0.0.0.0:8081': must not be the port of listen = '127.0.0.1:8081'",
        ),
        (row("tls.listen = '127.0.0.1:9081'"), "not be the port of admin = '127.0.0.1:9081'"),
        (row("certificate[0].key = ''"), "certificate[0].key = '': must be a non-empty path"),
    ]);
}

#[test]
fn redirects_need_an_edge_that_sees_https() {
    let redirect = "site[0].https = 'redirect'";
    let proxy = "accept = { trusted_proxies = ['127.0.0.1'] }";
    rows(&[
        (redirect.to_owned(), "site[0].https = 'redirect': needs [tls], or the TLS proxy in front"),
        (format!("{redirect} & {proxy}"), ""),
        (format!("{redirect} & {LISTENS} & {SHOWS}"), ""),
        ("site[0].https = 'only'".to_owned(), ""),
        ("site[0].https = 'on'".to_owned(), "must be one of 'allow', 'redirect', 'only'"),
        ("site[0].hsts = '730d'".to_owned(), ""),
        ("site[0].hsts = '731d'".to_owned(), "site[0].hsts = '731d': must be at most 730d"),
        ("site[0].certificate = 'files'".to_owned(), ""),
        ("site[0].certificate = 'local'".to_owned(), ""), // another node has the HTTPS
        (
            format!("site[0].certificate = 'local' & {LISTENS} & {SHOWS}"),
            "site[0].certificate = 'local': needs tls.local_authority",
        ),
        (format!("site[0].certificate = 'local' & {LISTENS} & tls.local_authority = 'ca'"), ""),
    ]);
}

#[test]
fn files_start_at_the_folder_of_the_configuration() {
    let text = format!("{EDGE}[tls]\nlisten = \"127.0.0.1:0\"\n");
    let text = format!("{text}[[certificate]]\nchain = \"a.pem\"\nkey = \"/k/a.key\"\n");
    let edge: Edge = parse(&text, Path::new("/etc/meridian/edge.toml")).unwrap();
    let files = &edge.certificate[0];
    assert_eq!(files.chain.to_str(), Some("/etc/meridian/a.pem"));
    assert_eq!(files.key.to_str(), Some("/k/a.key"));
}
