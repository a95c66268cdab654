//! Sites, credentials and origins that several tests use.

use std::path::Path;

use meridian_config::edge::Edge;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use tempfile::NamedTempFile;

pub(crate) const PASSWORDS: &str = "basic_auth = { htpasswd = 'anna:$2y$05$abcdefghijklmnopqrstuuVWu8RjbNovPZWAMRdd7iqaaG0mI53Uu' }";
pub(crate) const SIGNED: &str =
    "signed = { keys = ['0123456789abcdef0123456789abcdef'], cookie = 'pass' }";
pub(crate) const NETWORKS: &str = "networks = { allow = ['10.0.0.0/8'] }";

pub(crate) const ANNA: (&str, &str) = ("authorization", "Basic YW5uYTpnZWhlaW0=");
/// The client of a test is a trusted proxy.
pub(crate) const OFFICE: (&str, &str) = ("x-forwarded-for", "10.0.0.1");

/// A signature that [`SIGNED`] accepts for `path`.
pub(crate) fn sign(path: &str) -> String {
    let macs = [
        ("/staff/pay", "50bbe7811b20fc7ec61a384641082d47675629c1faf9d0e0a280cbcee95c445f"),
        ("/staff/menu", "3cc926fa4456793363c4b2625b2a597f73ce25ffaf483346f289a5a068626ca0"),
        ("/en/staff/pay", "c6c016bc031c0600f0c5b26c852308ff78cad6ebdebff3a6af1fd394f63bd754"),
    ];
    let (_, mac) = macs.into_iter().find(|(signed, _)| *signed == path).unwrap();
    format!("expires=4102444800~mac={mac}")
}

/// A rule for one path pattern, named after it.
pub(crate) fn rule(path: &str, setting: &str) -> String {
    let name: String = path.chars().filter(char::is_ascii_alphanumeric).collect();
    format!("[[rule]]\nname = 'r{name}{}'\nwhen = {{ path = ['{path}'] }}\n{setting}\n", path.len())
}

/// Makes `text` the default site, after its name and origins.
pub(crate) fn site(text: &str) -> impl FnOnce(&mut Edge) + use<> {
    let origins = if text.starts_with("origins") { "" } else { "origins = ['origin-1']" };
    let site =
        toml::from_str(&format!("name = 'default'\ndefault = true\n{origins}\n{text}")).unwrap();
    move |edge| {
        edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
        edge.site[0] = site;
    }
}

/// A file with a function whose `fetch` has this body, with `request` and its `url`, and the table that names it.
pub(crate) fn function(body: &str) -> (NamedTempFile, String) {
    let file = NamedTempFile::with_suffix(".js").unwrap();
    let code = format!(
        "export default {{ async fetch(request) {{ const url = new URL(request.url); {body} }} }}"
    );
    std::fs::write(file.path(), code).unwrap();
    let table = format!("[function]\nfile = {:?}\n", file.path());
    (file, table)
}

pub(crate) fn cacheable(body: impl Into<String>) -> Script {
    ok(body.into()).header("cache-control", "public, max-age=3600")
}

/// Answers requests for `path` with the value of a header, or `none`.
pub(crate) fn echo_header(origin: &ScriptedOrigin, path: &str, name: &'static str) {
    origin.script_fn(path, move |seen: &ReceivedRequest| {
        cacheable(seen.header(name).unwrap_or("none"))
    });
}

pub(crate) async fn get(edge: &EdgeProcess, path: &str, headers: &[(&str, &str)]) -> Reply {
    Client::get_with(&format!("{}{path}", edge.url()), headers).await
}

/// Runs `meridian check` on an edge in `folder` with the origins `web` and `api`, and then `text`.
pub(crate) async fn check_edge(folder: &Path, text: &str, flags: &[&str]) -> ProcessOutput {
    let file = folder.join("edge.toml");
    let head = "name = 'fra-1'\nregion = 'fra'\nlisten = '127.0.0.1:0'\nadmin = '127.0.0.1:0'\n\
                [peers]\nweb = '127.0.0.1:1'\napi = '127.0.0.1:2'\n\
                [[origin]]\nname = 'web'\n[[origin]]\nname = 'api'\n";
    std::fs::write(&file, format!("{head}{text}")).unwrap();
    Process::run(&[&["check", file.to_str().unwrap()], flags].concat()).await
}

/// An edge and its shield, both with the site `text`.
pub(crate) async fn start_shielded(origin: &ScriptedOrigin, text: &str) -> [EdgeProcess; 2] {
    let home = tempfile::tempdir().unwrap();
    let secret = home.path().join("secret");
    std::fs::write(&secret, "a-secret-of-all-the-nodes").unwrap();
    let nodes =
        |nodes: &str| toml::from_str(&format!("{nodes}\nsecret_file = {secret:?}")).unwrap();
    let shield = EdgeProcess::start(origin, |edge| {
        edge.name = "iad-1".parse().unwrap();
        edge.shield = Some(nodes(""));
        site(text)(edge);
    })
    .await;
    let edge = EdgeProcess::start(origin, |edge| {
        let address = shield.url().split_once("://").unwrap().1;
        edge.shield = Some(nodes("nodes = ['iad-1']"));
        edge.peers.insert("iad-1".parse().unwrap(), address.parse().unwrap());
        edge.origin.push(toml::from_str("name = 'iad-1'").unwrap());
        site(text)(edge);
    })
    .await;
    [edge, shield]
}
