//! A single edge with a CA in memory and real files.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use instant_acme::HttpClient;
use meridian_config::edge::acme::EdgeAcme;
use meridian_control_node::sys;
use meridian_control_tls::authority::{Authority, Scope};
use meridian_control_tls::encryption::Keyring;
use meridian_control_tls::site_tls::{SiteCertificate, StandaloneEdge};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::certificates::file_store::FILE_NAME;
use crate::certificates::mock_ca::{DIRECTORY, Line, MockCa};
use crate::certificates::single_edge::{EdgeAcmeClient, FAILED, INCOMPLETE, STATE};

/// What an edge has.
#[derive(Default)]
struct Seen {
    hosts: Vec<String>,
    sealed: BTreeMap<String, Value>,
    problems: BTreeMap<&'static str, BTreeMap<String, String>>,
}

#[derive(Default)]
struct MockEdge(watch::Sender<Seen>);

impl StandaloneEdge for MockEdge {
    fn list_hosts(&self) -> Option<BTreeMap<String, Vec<String>>> {
        Some([("shop".to_owned(), self.0.borrow().hosts.clone())].into())
    }

    fn replace_secrets(&self, sealed: &BTreeMap<&str, &Value>) {
        let sealed = sealed.iter().map(|(&key, &value)| (key.to_owned(), value.clone()));
        self.0.send_modify(|seen| seen.sealed = sealed.collect());
    }

    fn replace_problems(&self, code: &'static str, messages: BTreeMap<String, String>) {
        self.0.send_modify(|seen| drop(seen.problems.insert(code, messages)));
    }
}

impl MockEdge {
    fn set_hosts(&self, hosts: &[&str]) {
        self.0.send_modify(|seen| seen.hosts = hosts.iter().map(|&host| host.into()).collect());
    }

    async fn wait_for(&self, is_done: impl Fn(&Seen) -> bool) {
        self.0.subscribe().wait_for(is_done).await.unwrap();
    }

    async fn wait_for_problem(&self, code: &str, subject: &str) -> String {
        let find = |seen: &Seen| seen.problems.get(code)?.get(subject).cloned();
        self.wait_for(|seen| find(seen).is_some()).await;
        find(&self.0.borrow()).unwrap()
    }
}

fn open_value<T: DeserializeOwned>(acme: &EdgeAcme, seen: &Seen, key: &str) -> Option<T> {
    let sealed = seen.sealed.get(key)?.as_str()?;
    let plain = Keyring::read(&acme.encryption_key_file()).unwrap().decrypt(key, sealed).unwrap();
    serde_json::from_slice(&plain).ok()
}

struct World {
    acme: EdgeAcme,
    ca: Arc<MockCa>,
    /// The processes that the CA reaches.
    edges: Arc<Mutex<Vec<Arc<MockEdge>>>>,
    tasks: JoinSet<()>,
    _folder: TempDir,
}

impl World {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (state, roots) = (folder.path().join("state"), folder.path().join("roots.pem"));
        let authority = Authority::new("CA", Scope::Everything, sys::wall()).unwrap();
        fs::write(&roots, authority.certificate).unwrap();
        let acme = json!({"contact": "a@b.example", "directory": DIRECTORY, "state": state, "roots": roots});
        let acme: EdgeAcme = serde_json::from_value(acme).unwrap();
        let edges: Arc<Mutex<Vec<Arc<MockEdge>>>> = Arc::default();
        let (reached, settings) = (Arc::clone(&edges), acme.clone());
        let fetch = move |token: &str| {
            let key = format!("tls/proof/{token}");
            reached.lock().iter().find_map(|edge| open_value(&settings, &edge.0.borrow(), &key))
        };
        let ca = Arc::new(MockCa::new(Arc::default(), || sys::wall().as_secs(), fetch));
        Self { acme, ca, edges, tasks: JoinSet::new(), _folder: folder }
    }

    /// Starts a process, and returns it with what stops it.
    fn start(&mut self) -> (Arc<MockEdge>, CancellationToken) {
        let edge = Arc::new(MockEdge::default());
        edge.set_hosts(&["a.example"]);
        self.edges.lock().push(Arc::clone(&edge));
        let (mut orders, ca) = (EdgeAcmeClient::open(&self.acme).unwrap(), Arc::clone(&self.ca));
        orders.ca.connect =
            Arc::new(move || -> Box<dyn HttpClient> { Box::new(Line(Arc::clone(&ca))) });
        let stop = CancellationToken::new();
        self.tasks.spawn(orders.start(Arc::<MockEdge>::clone(&edge), stop.clone()));
        (edge, stop)
    }

    fn list_certified(&self, seen: &Seen) -> Vec<String> {
        let certificate = open_value::<SiteCertificate>(&self.acme, seen, "tls/cert/shop");
        certificate.map(|certificate| certificate.names).unwrap_or_default()
    }
}

#[tokio::test]
async fn a_second_process_serves_at_once_and_orders_only_what_is_new() {
    let mut world = World::new();
    let (old, stop_old) = world.start();
    old.wait_for(|seen| seen.problems.contains_key(INCOMPLETE)).await; // it has the lock
    let (edge, _stop) = world.start();
    assert!(edge.wait_for_problem(FAILED, STATE).await.contains("another process"));
    edge.wait_for(|seen| world.list_certified(seen) == ["a.example"]).await;
    stop_old.cancel();
    edge.wait_for(|seen| seen.problems[FAILED].is_empty()).await;

    edge.set_hosts(&["a.example", "b.example", "localhost"]);
    edge.wait_for(|seen| world.list_certified(seen) == ["a.example", "b.example"]).await;
    assert_eq!(world.ca.orders().len(), 2);
    assert_eq!(edge.wait_for_problem(INCOMPLETE, "shop").await, "the CA cannot validate localhost");

    let (restarted, _stop) = world.start();
    assert_eq!(world.list_certified(&restarted.0.borrow()), ["a.example", "b.example"]);
    for name in [FILE_NAME, "encryption-key", "lock"] {
        let file = world.acme.state.join(name);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600, "{name}");
        assert!(!fs::read_to_string(file).unwrap().contains("PRIVATE KEY"), "{name}");
    }
}

#[tokio::test]
async fn a_failed_order_is_a_problem() {
    let mut world = World::new();
    *world.ca.refuses.lock() = Some("dns");
    let (edge, _stop) = world.start();
    let problem = edge.wait_for_problem(FAILED, "shop").await;
    assert!(problem.contains("a.example"), "{problem}");
}

#[tokio::test]
async fn nothing_is_ordered_that_cannot_be_stored() {
    let mut world = World::new();
    fs::create_dir_all(world.acme.state.join("certificates.json.new")).unwrap();
    let (edge, _stop) = world.start();
    assert!(edge.wait_for_problem(FAILED, STATE).await.contains("cannot write"));
    assert!(world.ca.orders().is_empty());
}

#[test]
fn unusable_state_is_refused_and_left_alone() {
    let World { acme, _folder, .. } = World::new();
    EdgeAcmeClient::check_files(&acme).unwrap();
    assert!(!acme.state.exists());
    EdgeAcmeClient::open(&acme).unwrap();
    let refuse = |why: &str| {
        for error in [EdgeAcmeClient::open(&acme).err(), EdgeAcmeClient::check_files(&acme).err()] {
            let error = error.unwrap().to_string();
            assert!(error.starts_with(STATE) && error.contains(why), "{error}");
        }
    };
    for (text, why) in [("{", "cannot read"), (r#"{"version": 2}"#, "a newer Meridian")] {
        fs::write(acme.state.join(FILE_NAME), text).unwrap();
        refuse(why);
    }
    let first_format = r#"{"version": 1, "registers": {"tls/tickets": {"value": "x", "seq": 1}}}"#;
    fs::write(acme.state.join(FILE_NAME), first_format).unwrap();
    EdgeAcmeClient::open(&acme).unwrap();
    fs::remove_file(acme.encryption_key_file()).unwrap();
    refuse("encryption-key");
}
