//! What crosses the network between nodes: secrets and names of sites before the nodes have certificates, and
//! nothing but TLS afterwards. Every connection between two of them goes through a relay that keeps a copy.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use meridian_tests::capture::{Capture, CapturedTraffic};
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::{bound_address, reserve_port};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;
use socket2::Socket;
use tempfile::TempDir;

const SITE: &str = "shop.example";

/// The files with secrets that one node shows another, and who does.
const SECRETS: [(&str, &str); 3] = [
    ("edge-token", "edges register with it"),
    ("replica-secret", "replicas"),
    ("node-secret", "edges and front doors, at edges"),
];

/// Listeners that other nodes connect to: those of the API and of the replication, of clients and of operators.
const LISTENERS: [&str; 11] = [
    "control-1",
    "control-2",
    "control-3",
    "raft-1",
    "raft-2",
    "raft-3",
    "iad-1",
    "fra-1",
    "iad-1-admin",
    "fra-1-admin",
    "origin-1",
];

const NODES: [(&str, &str); 7] = [
    ("control-1", "control"),
    ("control-2", "control"),
    ("control-3", "control"),
    ("origin-1", "origin"),
    ("iad-1", "edge"),
    ("fra-1", "edge"),
    ("front-1", "front"),
];

/// A listener, and the relay by which others reach it.
struct Listener {
    port: Socket,
    relay: Capture,
}

struct Network {
    home: TempDir,
    listeners: BTreeMap<&'static str, Listener>,
    /// Of the front door, and of the origin's operators.
    others: [Socket; 4],
}

impl Network {
    /// New relays before the same listeners.
    async fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        for (file, _) in SECRETS.iter().chain(&[("token", "operators")]) {
            fs::write(home.path().join(file), format!("the-secret-of-{file}")).unwrap();
        }
        let mut listeners = BTreeMap::new();
        for name in LISTENERS {
            let port = reserve_port();
            let relay = Capture::in_front_of(bound_address(&port)).await;
            listeners.insert(name, Listener { port, relay });
        }
        Self {
            home,
            listeners,
            others: [reserve_port(), reserve_port(), reserve_port(), reserve_port()],
        }
    }

    fn own(&self, name: &str) -> SocketAddr {
        bound_address(&self.listeners[name].port)
    }

    /// How others reach a listener.
    fn via(&self, name: &str) -> SocketAddr {
        self.listeners[name].relay.address()
    }

    /// `[peers]` or another table of addresses: each name with the listener behind it.
    fn peers(&self, table: &str, peers: &[(&str, &str)]) -> String {
        let lines = peers.iter().map(|(name, at)| format!("{name} = \"{}\"\n", self.via(at)));
        format!("[{table}]\n{}", lines.collect::<String>())
    }

    fn control(&self, number: &str) -> String {
        let name = format!("control-{number}");
        let (listen, raft) = (self.own(&name), self.own(&format!("raft-{number}")));
        let apis =
            CONTROLS.iter().copied().chain([("iad-1", "iad-1-admin"), ("fra-1", "fra-1-admin")]);
        let peers = self.peers("peers", &apis.collect::<Vec<_>>());
        let replicas = [("control-1", "raft-1"), ("control-2", "raft-2"), ("control-3", "raft-3")];
        let replicas = self.peers("raft.peers", &replicas);
        format!(
            "name = \"{name}\"\nregion = \"fra\"\nlisten = \"{listen}\"\ndata = \"data\"\n{REPLICAS}\n{peers}\
             [raft]\nsecret = \"../replica-secret\"\nlisten = \"{raft}\"\n{replicas}\
             [[token]]\nname = \"operator\"\nscopes = [\"purge\", \"operate\"]\nfile = \"../token\"\n\
             [[token]]\nname = \"edges\"\nscopes = [\"edge\"]\nfile = \"../edge-token\"\n"
        )
    }

    /// `shield`: the edge that is asked before the origin.
    fn edge(&self, name: &str, shield: Option<&str>, is_secured: bool) -> String {
        let admin = format!("{name}-admin");
        let urls = format!(
            "public_url = \"http://{}\"\nadmin_url = \"http://{}\"\n",
            self.via(name),
            self.via(&admin)
        );
        let shields = shield.map(|shield| (shield, shield));
        let peers = CONTROLS.iter().copied().chain([("origin-1", "origin-1")]).chain(shields);
        let peers = self.peers("peers", &peers.collect::<Vec<_>>());
        let tls = format!(
            "[origin.tls]\nname = \"origin.meridian.internal\"\nroots = \"../identity/ca.pem\"\n\
             identity = \"../identity/{name}\"\n"
        );
        let tls = if is_secured { tls } else { String::new() };
        let asked = shield.map(|shield| format!("[[origin]]\nname = \"{shield}\"\n"));
        format!(
            "name = \"{name}\"\nregion = \"{}\"\nlisten = \"{}\"\nadmin = \"{}\"\ncores = 1\n{urls}{peers}\
             [control]\n{REPLICAS}\ntoken_file = \"../edge-token\"\n\
             [shield]\nnodes = {:?}\nsecret_file = \"../node-secret\"\n\
             [[origin]]\nname = \"origin-1\"\n{tls}{}\
             [[site]]\nname = \"shop\"\nhosts = [\"{SITE}\"]\norigins = [\"origin-1\"]\npreserve_host = true\n",
            &name[..3],
            self.own(name),
            self.own(&admin),
            Vec::from_iter(shield),
            asked.unwrap_or_default()
        )
    }

    fn configuration(&self, node: &str, is_secured: bool) -> String {
        let [listen, site, admin, operators] = self.others.each_ref().map(bound_address);
        let text = match node {
            "origin-1" => format!(
                "name = \"origin-1\"\nregion = \"iad\"\nlisten = \"{}\"\nadmin = \"{operators}\"\n\
                 [content]\nsample = true\n",
                self.own(node)
            ),
            "front-1" => format!(
                "name = \"front-1\"\nlisten = \"{listen}\"\nsite = \"{site}\"\nadmin = \"{admin}\"\n\
                 secret_file = \"../node-secret\"\ndefault_from = \"fra\"\n{REPLICAS}\n{}",
                self.peers("peers", &CONTROLS)
            ),
            "iad-1" => self.edge(node, None, is_secured),
            "fra-1" => self.edge(node, Some("iad-1"), is_secured),
            control => self.control(control.trim_start_matches("control-")),
        };
        let identity = format!(
            "[identity]\nown = \"../identity/{node}\"\nauthority = \"../identity/ca.pem\"\nstrict = true\n"
        );
        if is_secured { text + &identity } else { text }
    }

    /// Starts all nodes, each in a folder of its own, with what it has stored.
    fn start(&self, is_secured: bool) -> Vec<Process> {
        let start = |(node, role): (&str, &str)| {
            let folder = self.home.path().join(node);
            fs::create_dir_all(&folder).unwrap();
            let file = folder.join("node.toml");
            fs::write(&file, self.configuration(node, is_secured)).unwrap();
            Process::start(&folder, &[role, "--config", file.to_str().unwrap()])
        };
        NODES.into_iter().map(start).collect()
    }

    /// Has every pair of nodes speak that does so in a cluster, and returns what passed, by listener.
    async fn traffic(&self, is_secured: bool) -> BTreeMap<&'static str, CapturedTraffic> {
        let site = format!("http://{}/", bound_address(&self.others[1]));
        // A new URL each time: a response that was cached before the shield was up would stay a hit.
        let count = std::cell::Cell::new(0);
        let ask = async || -> Option<Reply> {
            let url = format!("{site}?n={}", count.replace(count.get() + 1));
            let reply = Client::try_request(http::Method::GET, &url, &[("host", SITE)], "".into())
                .await
                .ok()?;
            (reply.status == 200).then_some(reply)
        };
        eventually("the site answers at the front door", WAIT_TIMEOUT, ask).await;
        let control = format!("http://{}", self.own("control-1"));
        let token = fs::read_to_string(self.home.path().join("token")).unwrap();
        let fields = [
            ("authorization", format!("Bearer {token}")),
            ("content-type", "application/json".into()),
        ];
        let fields = fields.each_ref().map(|(name, value)| (*name, value.as_str()));
        let purge = json!({"url": format!("http://{SITE}/")}).to_string();
        eventually("a purge is effective at both edges", WAIT_TIMEOUT, async || {
            let url = format!("{control}/v1/purges?ack=effective");
            let reply =
                Client::try_request(http::Method::POST, &url, &fields, purge.clone().into())
                    .await
                    .ok()?;
            (reply.status == 202).then_some(())
        })
        .await;
        // One edge is enough for the steps so far: the other one may not have registered yet.
        for edge in ["iad-1", "fra-1"] {
            let url = format!("{control}/v1/edges/{edge}/explain?url=http://{SITE}/");
            eventually(format!("a replica reaches {edge}"), WAIT_TIMEOUT, async || {
                // Without a certificate, the replica relays the edge's refusal.
                let want = if is_secured { 200 } else { 401 };
                (Client::get_with(&url, &fields).await.status == want).then_some(())
            })
            .await;
        }
        eventually("an edge uses its shield", WAIT_TIMEOUT, async || {
            // Until the front door knows the nearer edge, it sends clients to the shield itself.
            let edges = ask().await?.cache_statuses();
            (edges.contains("iad-1") && edges.contains("fra-1")).then_some(())
        })
        .await;
        eventually("each listener is used", WAIT_TIMEOUT, async || {
            let all =
                self.listeners.iter().map(|(name, listener)| (*name, listener.relay.captured()));
            let (used, unused): (BTreeMap<_, _>, BTreeMap<_, _>) =
                all.partition(|(_, seen)| seen.connections() != [0, 0]);
            // Followers need no connection to the replication listener of their first leader.
            (unused.len() <= 1 && unused.keys().all(|name| name.starts_with("raft-")))
                .then_some(used)
        })
        .await
    }

    /// Certificates for all nodes, by the commands of operators.
    async fn issue(&self) {
        let folder = self.home.path().join("identity");
        let identity = async |words: &[&str]| {
            let all = [&["identity", "--dir", folder.to_str().unwrap()], words].concat();
            let ended = Process::run(&all).await;
            assert!(ended.status.success(), "{words:?}: {}", ended.stderr);
        };
        identity(&["new-authority"]).await;
        for (node, role) in NODES {
            identity(&["issue", node, "--role", role]).await;
        }
    }
}

const CONTROLS: [(&str, &str); 3] =
    [("control-1", "control-1"), ("control-2", "control-2"), ("control-3", "control-3")];
const REPLICAS: &str = "replicas = [\"control-1\", \"control-2\", \"control-3\"]";

/// The secrets and names that passed in clear text.
fn found(seen: &BTreeMap<&str, CapturedTraffic>, home: &Path) -> Vec<String> {
    let texts = SECRETS.iter().map(|(file, _)| fs::read_to_string(home.join(file)).unwrap());
    let texts = texts.chain([SITE.to_owned()]);
    texts.filter(|text| seen.values().any(|seen| seen.contains(text))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_certificates_say_nothing_in_clear_text() {
    let mut network = Network::new().await;
    let nodes = network.start(false);
    let seen = network.traffic(false).await;
    let open = found(&seen, network.home.path());
    assert_eq!(open.len(), SECRETS.len() + 1, "before, only these are seen: {open:?}");
    for (listener, seen) in &seen {
        let [secured, others] = seen.connections();
        assert!(
            secured == 0 && others > 0,
            "{listener}: {secured} over TLS, {others} in clear text"
        );
    }
    drop(nodes);

    network.issue().await;
    for listener in network.listeners.values_mut() {
        listener.relay = Capture::in_front_of(bound_address(&listener.port)).await;
    }
    let _nodes = network.start(true);
    let seen = network.traffic(true).await;
    assert_eq!(found(&seen, network.home.path()), Vec::<String>::new());
    for (listener, seen) in &seen {
        let [secured, others] = seen.connections();
        assert!(
            secured > 0 && others == 0,
            "{listener}: {secured} over TLS, {others} in clear text"
        );
    }
}
