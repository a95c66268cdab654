//! The leader's work with a CA in memory and a clock that only moves when the leader waits: leaders that die, renewal, limits, failures.

mod dns;
mod refusals;

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use instant_acme::HttpClient;
use meridian_config::control::acme::Challenge;
use meridian_control_replication::command::{
    CommandRejection, Condition, RegisterChange, Revision,
};
use meridian_control_replication::store::{OperationError, StoreFuture};
use meridian_control_tls::authority::new_key;
use meridian_control_tls::encryption::Keyring;
use meridian_control_tls::site_tls::{
    AcmeChallenge, PrivateKeyPem, SiteCertificate, TicketSecrets,
};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::{Notify, watch};

use crate::certificates::ca::Ca;
use crate::certificates::mock_ca::{DIRECTORY, Fuse, Line, MockCa};
use crate::certificates::records::{
    OpenOrder, Order, Registers, Seconds, decrypt_record, encrypt_record,
};
use crate::certificates::renewal::Renewer;
use crate::certificates::store::{AcmeStore, BoolFuture, WaitFuture};

const START: Seconds = 1_800_000_000;
/// The directory of another CA.
const OTHER: &str = "https://ca.example/directory/other";
const HOUR: Seconds = 3_600;
const DAY: Seconds = 24 * HOUR;

/// Registers in memory, and edges that apply changes a second later.
struct Memory {
    registers: Mutex<BTreeMap<String, Arc<Revision>>>,
    last: watch::Sender<u64>,
    /// What edges have applied.
    applied: AtomicU64,
    /// A broken variant does not wait for them.
    waits: bool,
    /// Milliseconds since [`START`].
    clock: AtomicU64,
    /// When the test looks.
    until: AtomicU64,
    is_over: Notify,
    fuse: Arc<Fuse>,
    /// Whether most replicas have the same CA in their files as the leader.
    agrees: AtomicBool,
    /// How many changes of orders the replicas take before they lose their majority.
    takes: AtomicU64,
    /// How many they refuse then.
    short: AtomicU64,
    /// From when an edge reports that it rejects the site.
    rejected_from: AtomicU64,
}

impl Memory {
    fn now(&self) -> Seconds {
        START + self.clock.load(Ordering::Relaxed) / 1_000
    }

    fn judge(&self, key: &str, condition: &Condition) -> Result<(), CommandRejection> {
        let found = self.registers.lock().get(key).map(|revision| revision.seq);
        let holds = match (condition, found) {
            (Condition::Any, _) | (Condition::Absent, None) => true,
            (Condition::Revisions(seen), Some(found)) => seen.contains(&found),
            _ => false,
        };
        if holds { Ok(()) } else { Err(CommandRejection::Conflict { found }) }
    }

    fn set(&self, key: &str, value: Option<Value>) -> Arc<Revision> {
        let seq = *self.last.borrow() + 1;
        let revision = Arc::new(Revision { value, seq });
        let mut registers = self.registers.lock();
        match revision.value {
            Some(_) => registers.insert(key.to_owned(), Arc::clone(&revision)),
            None => registers.remove(key),
        };
        drop(registers);
        self.last.send_replace(seq);
        revision
    }
}

impl AcmeStore for Arc<Memory> {
    fn is_leader(&self) -> bool {
        true
    }

    fn registers(&self, prefix: &str) -> Registers {
        let registers = self.registers.lock();
        let found = registers.iter().filter(|(key, _)| key.starts_with(prefix));
        found.map(|(key, held)| (key.clone(), Arc::clone(held))).collect()
    }

    fn change(&self, change: RegisterChange) -> StoreFuture<'_, Arc<Revision>> {
        Box::pin(async move {
            self.fuse.step().await;
            self.judge(&change.key, &change.condition)?;
            let uses = |count: &AtomicU64| {
                let one_less = |left: u64| left.checked_sub(1);
                count.try_update(Ordering::Relaxed, Ordering::Relaxed, one_less).is_ok()
            };
            if change.key.starts_with("tls/order/") && !uses(&self.takes) && uses(&self.short) {
                return Err(OperationError::NoQuorum);
            }
            let revision = self.set(&change.key, change.value);
            self.fuse.step().await;
            Ok(revision)
        })
    }

    fn watch_log(&self) -> watch::Receiver<u64> {
        self.last.subscribe()
    }

    fn majority_uses<'b>(&'b self, _directory: &'b str) -> BoolFuture<'b> {
        Box::pin(async { self.agrees.load(Ordering::Relaxed) })
    }

    fn wait_applied(&self, seq: u64, timeout: Duration) -> WaitFuture<'_> {
        Box::pin(async move {
            if self.waits {
                self.delay(timeout / 2).await;
                self.applied.fetch_max(seq, Ordering::Relaxed);
            }
        })
    }

    fn is_site_rejected(&self, _name: &str) -> bool {
        Memory::now(self) >= self.rejected_from.load(Ordering::Relaxed)
    }

    fn now(&self) -> Seconds {
        Memory::now(self)
    }

    fn delay(&self, span: Duration) -> WaitFuture<'_> {
        Box::pin(async move {
            tokio::task::yield_now().await; // what is ready comes first
            let span = u64::try_from(span.as_millis()).unwrap();
            let now = self.clock.fetch_add(span, Ordering::Relaxed) + span;
            if now >= self.until.load(Ordering::Relaxed) {
                self.is_over.notify_one();
                std::future::pending::<()>().await;
            }
        })
    }
}

/// A cluster and its CA.
struct World {
    board: Arc<Memory>,
    ca: Arc<MockCa>,
    fuse: Arc<Fuse>,
    seals: Arc<Keyring>,
    folder: TempDir,
}

fn seal(folder: &TempDir, text: &str) -> Arc<Keyring> {
    let file = folder.path().join("seal");
    fs::write(&file, text).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    Arc::new(Keyring::read(&file).unwrap())
}

impl World {
    fn new(waits: bool, change: impl FnOnce(&mut MockCa)) -> Self {
        let (folder, fuse) = (tempfile::tempdir().unwrap(), Arc::new(Fuse::default()));
        let seals = seal(&folder, "0123456789abcdef0123456789abcdef");
        let board = Arc::new(Memory {
            registers: Mutex::default(),
            last: watch::Sender::new(0),
            applied: AtomicU64::new(0),
            waits,
            clock: AtomicU64::new(0),
            until: AtomicU64::new(0),
            is_over: Notify::new(),
            fuse: Arc::clone(&fuse),
            agrees: AtomicBool::new(true),
            takes: AtomicU64::new(0),
            short: AtomicU64::new(0),
            rejected_from: AtomicU64::new(u64::MAX),
        });
        let (edge, clock, known) = (Arc::clone(&board), Arc::clone(&board), Arc::clone(&seals));
        let fetch = move |token: &str| {
            let key = format!("tls/proof/{token}");
            let (_, revision) = edge.registers(&key).pop()?;
            let is_known = revision.seq <= edge.applied.load(Ordering::Relaxed);
            is_known.then(|| decrypt_record::<AcmeChallenge>(&known, &key, &revision).unwrap())
        };
        let mut ca = MockCa::new(Arc::clone(&fuse), move || clock.now(), fetch);
        change(&mut ca);
        let world = Self { board, ca: Arc::new(ca), fuse, seals, folder };
        world.put("site/shop", json!({"certificate": "acme", "hosts": ["b.example", "a.example"]}));
        world
    }

    fn put(&self, key: &str, value: Value) {
        self.board.set(key, Some(value));
    }

    /// A new leader.
    fn leader(&self, seals: &Arc<Keyring>) -> Arc<Renewer<Arc<Memory>>> {
        self.leader_with(seals, DIRECTORY)
    }

    /// One with this CA in its file.
    fn leader_with(&self, seals: &Arc<Keyring>, directory: &str) -> Arc<Renewer<Arc<Memory>>> {
        let ca = Arc::clone(&self.ca);
        let ca = Ca {
            directory: directory.to_owned(),
            binding: None,
            contact: None,
            profile: String::new(),
            challenge: Challenge::Http01,
            dns: None,
            connect: Arc::new(move || -> Box<dyn HttpClient> { Box::new(Line(Arc::clone(&ca))) }),
        };
        Arc::new(Renewer {
            store: Arc::clone(&self.board),
            keyring: Arc::clone(seals),
            ca,
            directory: ArcSwap::from_pointee(directory.to_owned()),
            name: "control-1".to_owned(),
            client: Mutex::default(),
        })
    }

    /// A leader works for so many seconds, or until the fuse has blown. Returns whether it has.
    async fn work(&self, leader: Arc<Renewer<Arc<Memory>>>, seconds: Seconds) -> bool {
        let until = self.board.clock.load(Ordering::Relaxed) + 1_000 * seconds;
        self.board.until.store(until, Ordering::Relaxed);
        tokio::select! {
            () = leader.run() => panic!("a leader works on"),
            () = self.fuse.blown.notified() => true,
            () = self.board.is_over.notified() => false,
        }
    }

    /// A new leader works for so many seconds.
    async fn pass(&self, seconds: Seconds) {
        assert!(!self.work(self.leader(&self.seals), seconds).await);
    }

    /// A new leader works for so many seconds, unless it is killed after so many steps. Returns whether it was.
    async fn work_for(&self, steps: u32, seconds: Seconds) -> bool {
        *self.fuse.left.lock() = Some(steps);
        let has_died = self.work(self.leader(&self.seals), seconds).await;
        *self.fuse.left.lock() = None;
        has_died
    }

    /// The CA has issued so many certificates, the last one is in use, and at most one order was abandoned.
    fn check_issued(&self, certificates: usize, steps: u32) {
        let certificate: SiteCertificate = self.read("tls/cert/shop").unwrap();
        assert_eq!(certificate.names, ["a.example", "b.example"]);
        assert_eq!(Some(&certificate.chain), self.ca.orders().last().unwrap().chain.as_ref());
        assert_eq!(self.ca.issued(), certificates, "killed after {steps} steps");
        assert!(self.ca.orders().len() <= certificates + 1, "killed after {steps} steps");
        let order = self.order();
        assert_eq!((order.open, order.failure, order.issued.len()), (None, None, 1));
        assert!(self.board.registers("tls/proof/").is_empty());
    }

    fn read<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        let (_, revision) =
            self.board.registers(key).into_iter().find(|(found, _)| found == key)?;
        Some(decrypt_record(&self.seals, key, &revision).unwrap())
    }

    fn order(&self) -> Order {
        self.read("tls/order/shop").unwrap()
    }

    fn ordered_at(&self) -> Vec<Seconds> {
        self.ca.orders().iter().map(|order| order.at - START).collect()
    }
}

#[tokio::test]
async fn a_killed_leader_costs_no_certificate() {
    for steps in 0.. {
        let world = World::new(true, |_| ());
        let has_died = world.work_for(steps, 600).await;
        world.pass(600).await;
        world.check_issued(1, steps);
        if !has_died {
            assert!(steps > 20, "{steps} steps");
            return;
        }
    }
}

#[tokio::test]
async fn a_rejected_site_keeps_the_certificate_of_its_earlier_hosts() {
    // The rejection arrives before or during the order. It ends, or the renewal becomes due.
    for (delay, ends) in [(0, true), (1, true), (0, false)] {
        let world = World::new(true, |_| ());
        let read = || world.read::<SiteCertificate>("tls/cert/shop").unwrap();
        world.pass(600).await;
        world.put("site/shop", json!({"certificate": "acme", "hosts": ["c.example"]}));
        world.board.rejected_from.store(world.board.now() + delay, Ordering::Relaxed);
        world.pass(600).await;
        assert_eq!(read().names, ["a.example", "b.example"]);
        if ends {
            world.board.rejected_from.store(u64::MAX, Ordering::Relaxed);
        } else {
            world.board.clock.store((read().expires - START - HOUR) * 1_000, Ordering::Relaxed);
        }
        world.pass(600).await;
        assert_eq!(read().names, ["c.example"]);
        assert_eq!(world.ca.issued(), 2);
    }
}

#[tokio::test]
async fn an_order_is_kept_until_there_is_a_majority() {
    let world = World::new(true, |_| ());
    world.board.takes.store(2, Ordering::Relaxed); // the next one has the URL
    world.board.short.store(5, Ordering::Relaxed);
    world.pass(600).await;
    assert_eq!(world.board.short.load(Ordering::Relaxed), 0);
    assert_eq!(world.ordered_at(), [0], "none was abandoned");
}

#[tokio::test]
async fn a_leader_without_a_majority_opens_no_order() {
    let world = World::new(true, |_| ());
    world.board.takes.store(1, Ordering::Relaxed); // the key
    world.board.short.store(u64::MAX, Ordering::Relaxed);
    world.pass(HOUR).await;
    assert!(world.order().open.is_some());
    assert_eq!(world.ca.orders().len(), 0);
    world.board.short.store(0, Ordering::Relaxed);
    world.pass(600).await;
    assert_eq!(world.ca.issued(), 1);
    assert_eq!(world.ca.orders().len(), 1);
}

#[tokio::test]
async fn a_leader_that_is_killed_within_a_renewal_costs_no_certificate() {
    for steps in 0.. {
        let world = World::new(true, |ca| ca.window = Some((30 * 86_400, 30 * 86_400 + 600)));
        world.pass(600).await;
        let old: SiteCertificate = world.read("tls/cert/shop").unwrap();
        // No leader works until some minutes before the window.
        world.board.clock.fetch_add(1_000 * (30 * DAY - 1_200), Ordering::Relaxed);
        let has_died = world.work_for(steps, HOUR).await;
        let used: SiteCertificate = world.read("tls/cert/shop").unwrap();
        let is_new = world.ca.orders().last().unwrap().chain.as_ref() == Some(&used.chain);
        assert!(used == old || is_new, "killed after {steps} steps");
        let next = world.board.now();
        world.pass(HOUR).await;
        world.check_issued(2, steps);
        if let Some(again) = world.ordered_at().get(2) {
            let pause = START + again - next;
            assert!(pause < 60, "killed after {steps} steps: it counts as a failure");
        }
        if !has_died {
            assert!(steps > 20, "{steps} steps");
            return;
        }
    }
}

#[tokio::test]
async fn the_ca_looks_only_when_edges_know_the_proof() {
    let world = World::new(false, |_| ()); // the broken variant
    world.pass(30).await;
    assert_eq!(world.ca.issued(), 0);
    let why = world.order().failure.unwrap().why;
    assert!(why.starts_with("a.example: another server answered the CA"), "{why}");
    assert!(why.contains("no luck (unauthorized)"), "{why}");
}

#[tokio::test]
async fn renews_within_the_window_of_the_ca() {
    let window = (3 * DAY, 3 * DAY + HOUR);
    let world = World::new(true, |ca| {
        ca.lifetime = 6 * DAY;
        ca.window = Some((i64::try_from(window.0).unwrap(), i64::try_from(window.1).unwrap()));
    });
    world.pass(10 * DAY).await;
    let orders = world.ordered_at();
    assert_eq!(orders.len(), 4, "{orders:?}");
    for pair in orders.windows(2) {
        let later = pair[1] - pair[0];
        assert!((window.0..=window.1 + 120).contains(&later), "{orders:?}");
    }
    let replaces: Vec<_> = world.ca.orders().iter().map(|one| one.replaces.is_string()).collect();
    assert_eq!(replaces, [false, true, true, true]);
}

#[tokio::test]
async fn ignores_a_window_that_does_not_end_after_its_start() {
    for end in [3_600, 7_200] {
        let world = World::new(true, |ca| ca.window = Some((7_200, end)));
        world.pass(3 * HOUR).await;
        assert_eq!(world.ca.issued(), 1, "{end}");
        let order = world.order();
        assert!(order.window.is_none() && order.ask_window > world.board.now(), "{end}");
    }
}

#[tokio::test]
async fn a_stale_window_costs_at_most_four_certificates_a_week() {
    let world = World::new(true, |ca| ca.window = Some((-9 * 86_400, -8 * 86_400)));
    world.pass(6 * DAY).await;
    assert_eq!(world.ca.orders().len(), 4, "{:?}", world.ordered_at());
}

#[tokio::test]
async fn certificates_that_cannot_be_used_count_for_the_limit() {
    let world = World::new(true, |ca| ca.is_broken = true);
    world.pass(6 * DAY).await;
    assert_eq!(world.ca.issued(), 4, "{:?}", world.ordered_at());
    let why = world.order().failure.unwrap().why;
    assert!(why.starts_with("the CA sent a certificate that cannot be used"), "{why}");
}

#[tokio::test]
async fn failures_wait_longer_each_time() {
    let world = World::new(true, |ca| *ca.refuses.lock() = Some("dns"));
    world.pass(2 * DAY).await;
    let orders = world.ordered_at();
    let pauses: Vec<_> = orders.windows(2).map(|pair| (pair[1] - pair[0]) / 60).collect();
    assert_eq!(pauses, [1, 10, 60, 360, 1_440], "{orders:?}");
    assert!(world.order().failure.unwrap().why.contains("check its DNS records"));
    *world.ca.refuses.lock() = None;
    world.put("site/shop", json!({"certificate": "acme", "hosts": ["c.example"]}));
    world.pass(60).await;
    assert_eq!(world.ca.issued(), 1, "other names are tried at once");
}

#[tokio::test]
async fn an_order_that_the_ca_has_forgotten_is_given_up() {
    let world = World::new(true, |_| ());
    let key = PrivateKeyPem(new_key().unwrap().serialize_pem());
    let url = Some("https://ca.example/order/9".to_owned());
    let open = Some(OpenOrder { key, url, directory: None });
    let names = vec!["a.example".to_owned(), "b.example".to_owned()];
    let order = Order { names, open, ..Order::default() };
    let key = "tls/order/shop";
    world.put(key, encrypt_record(&world.seals, key, &order).unwrap());
    world.pass(2 * DAY).await;
    assert_eq!(world.ca.issued(), 1);
}

#[tokio::test]
async fn ticket_secrets_turn_every_six_hours() {
    let world = World::new(true, |_| ());
    world.pass(60).await;
    let first: TicketSecrets = world.read("tls/tickets").unwrap();
    world.pass(6 * HOUR).await;
    let second: TicketSecrets = world.read("tls/tickets").unwrap();
    assert_eq!((second.present, second.last), (first.next, first.present));
    assert_ne!(second.next, first.next);
}

#[tokio::test]
async fn a_leader_with_another_seal_orders_nothing() {
    let world = World::new(true, |_| ());
    world.pass(60).await;
    let registers = world.board.registers("tls/");
    world.put("site/new", json!({"certificate": "acme", "hosts": ["new.example"]}));
    let other = seal(
        &tempfile::tempdir().unwrap(),
        "another secret with many letters".replace(' ', "-").as_str(),
    );
    assert!(!world.work(world.leader(&other), DAY).await);
    assert_eq!((world.ca.orders().len(), world.board.registers("tls/")), (1, registers));
}

#[tokio::test]
async fn another_ca_replaces_certificates_once() {
    let world = World::new(true, |_| ());
    world.pass(60).await;
    for _ in 0..2 {
        let leader = world.leader_with(&world.seals, OTHER);
        assert!(!world.work(leader, DAY).await);
        assert_eq!(world.ca.issued(), 2);
    }
}

#[tokio::test]
async fn leaders_with_different_cas_order_once() {
    let world = World::new(true, |_| ());
    world.pass(60).await;
    for (agrees, issued) in [(false, 1), (true, 4)] {
        world.board.agrees.store(agrees, Ordering::Relaxed);
        for directory in [OTHER, DIRECTORY, OTHER] {
            let leader = world.leader_with(&world.seals, directory);
            assert!(!world.work(leader, HOUR).await);
        }
        assert_eq!(
            world.ca.issued(),
            issued,
            "each leader has most replicas on its side: {agrees}"
        );
    }
}

#[tokio::test]
async fn a_ca_may_check_names_within_the_handshake() {
    let world = World::new(true, |ca| ca.challenge = "tls-alpn-01");
    world.pass(60).await;
    assert_eq!(world.ca.issued(), 0, "it offers nothing else");
    let mut leader = world.leader(&world.seals);
    Arc::get_mut(&mut leader).unwrap().ca.challenge = Challenge::TlsAlpn01;
    assert!(!world.work(leader, HOUR).await);
    assert_eq!(world.ca.issued(), 1);
}

#[tokio::test]
async fn a_value_of_an_operator_is_named_and_stays() {
    let world = World::new(true, |_| ());
    world.put("tls/cert/shop", json!("mine"));
    world.pass(DAY).await;
    assert_eq!(world.ca.issued(), 0);
    let (key, held) = world.board.registers("tls/cert/shop").pop().unwrap();
    assert_eq!(held.value, Some(json!("mine")));
    let why = decrypt_record::<SiteCertificate>(&world.seals, &key, &held).unwrap_err().to_string();
    assert!(why.contains("no replica wrote") && why.contains("DELETE"), "{why}");
}

#[tokio::test]
async fn a_new_secret_seals_all_registers_again() {
    let world = World::new(true, |_| ());
    world.pass(60).await;
    let old = "0123456789abcdef0123456789abcdef";
    let both = seal(&world.folder, &format!("fedcba9876543210fedcba9876543210\n{old}\n"));
    assert!(!world.work(world.leader(&both), 60).await);
    let only = seal(&world.folder, "fedcba9876543210fedcba9876543210");
    for (key, revision) in world.board.registers("tls/") {
        decrypt_record::<Value>(&only, &key, &revision).unwrap();
    }
    assert_eq!(world.ca.orders().len(), 1);
    // A site that is removed keeps its certificate for a week.
    world.board.set("site/shop", None);
    assert!(!world.work(world.leader(&only), 6 * DAY).await);
    assert_eq!(world.board.registers("tls/cert/").len(), 1);
    assert!(!world.work(world.leader(&only), 2 * DAY).await);
    assert!(world.board.registers("tls/cert/").is_empty());
}
