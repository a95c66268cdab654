//! A front door for edges that a test starts itself. A scripted replica lists them.

use serde_json::json;
use socket2::Socket;
use tempfile::TempDir;

use crate::client::Client;
use crate::edge::EdgeProcess;
use crate::origin::{ScriptedOrigin, ok};
use crate::ports::{bound_address, reserve_port};
use crate::process::Process;
use crate::tls;
use crate::wait::{WAIT_TIMEOUT, eventually};

/// The front door `front-1`.
#[derive(Debug)]
pub struct FrontProcess {
    /// The URL of its proxy listener.
    pub site: String,
    /// The same over TLS and HTTP/3.
    pub https: String,
    pub admin: String,
    pub process: Process,
    control: ScriptedOrigin,
    _ports: [Socket; 4],
    _home: TempDir,
}

impl FrontProcess {
    /// Starts it with a certificate for `host`, and with the further dotted keys in `settings`.
    pub async fn start(edges: &[&EdgeProcess], host: &str, settings: &str) -> Self {
        let control = ScriptedOrigin::start().await;
        script_edges(&control, edges);
        let home = tempfile::tempdir().unwrap();
        let ports = [(); 4].map(|()| reserve_port());
        let [listen, admin, site, https] = ports.each_ref().map(bound_address);
        let (chain, key) = tls::save_certificate(home.path(), "site", &[host]);
        let replica = control.address();
        let config = format!(
            "name = 'front-1'\nlisten = '{listen}'\nadmin = '{admin}'\nsite = '{site}'\n\
             replicas = ['control-1']\nprobe_timeout = '5m'\n\
             limits.header_timeout = '5m'\nlimits.call_timeout = '5m'\n{settings}\n\
             [peers]\ncontrol-1 = '{replica}'\n\
             [tls]\nlisten = '{https}'\nhttp3 = true\nhandshake_timeout = '5m'\n\
             [[certificate]]\nchain = {chain:?}\nkey = {key:?}\n"
        );
        let file = home.path().join("front.toml");
        std::fs::write(&file, config).unwrap();
        let mut process =
            Process::start(home.path(), &["front", "--config", file.to_str().unwrap()]);
        let ready = format!("http://{admin}/readyz?edges=1");
        eventually("the front door is ready", WAIT_TIMEOUT, async || {
            assert!(process.is_running(), "the front door has ended:\n{}", process.stderr());
            Client::try_get(&ready).await.ok().filter(|reply| reply.status == 200)
        })
        .await;
        Self {
            site: format!("http://{site}"),
            https: format!("https://{https}"),
            admin: format!("http://{admin}"),
            process,
            control,
            _ports: ports,
            _home: home,
        }
    }

    /// Replaces the edges that the replica lists.
    pub fn set_edges(&self, edges: &[&EdgeProcess]) {
        script_edges(&self.control, edges);
    }

    /// Like [`Self::set_edges`], with the URL of each edge's listener for clients.
    pub fn set_edge_urls(&self, edges: &[(&EdgeProcess, &str)]) {
        script_urls(&self.control, edges);
    }
}

fn script_edges(control: &ScriptedOrigin, edges: &[&EdgeProcess]) {
    script_urls(control, &Vec::from_iter(edges.iter().map(|edge| (*edge, edge.url()))));
}

/// Each edge has its own region, and is further from clients than those before it.
fn script_urls(control: &ScriptedOrigin, edges: &[(&EdgeProcess, &str)]) {
    let regions = [("fra", [50.03, 8.57]), ("iad", [38.94, -77.46]), ("syd", [-33.95, 151.18])];
    assert!(edges.len() <= regions.len());
    let views = edges.iter().zip(regions).map(|((edge, url), (region, location))| {
        let name = format!("{region}-1");
        json!({
            "id": name, "name": name, "region": region, "city": "",
            "location": location, "url": url, "admin": edge.admin(),
            "state": "healthy", "intent": "active", "heard_ms_ago": 0,
            "active_requests": 0, "requests_total": 0, "store_bytes": 0, "store_entries": 0,
        })
    });
    let list = json!({ "edges": views.collect::<Vec<_>>() });
    control.script("/v1/edges?etag=steering", ok(list.to_string()));
}
