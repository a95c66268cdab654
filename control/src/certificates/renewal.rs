//! Orders certificates, renews them, and turns the secrets of session tickets. Only the leader does.
//!
//! [`plan`](super::plan) decides each step from the registers and the time, so a new leader goes on where
//! the last one stopped.
//!
//! # Invariants
//! - A register only changes from the revision that was read.
//! - The private key of a certificate is stored before the CA hears of the order, and by the same leader.
//! - A proof is at all connected edges before the CA looks, or [`SPREAD`] has passed.
//! - Another CA is asked only if a majority of the replicas names it. Two majorities have a replica in common, so
//!   leaders with different files do not take turns in ordering everything again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use instant_acme::{Account as Client, CertificateIdentifier};
use meridian_config::site_secrets::is_encrypted;
use meridian_config::timestamp;
use meridian_control_node::sys;
use meridian_control_tls::authority::new_key;
use meridian_control_tls::certificate::Certificate;
use meridian_control_tls::error::{SealError, TlsError};
use meridian_control_tls::seal::Seals;
use meridian_control_tls::site_tls::{
    CERTIFICATE, PREFIX, PROOF, Private, Proof, SiteCertificate, TICKETS, TicketSecrets,
};
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::certificates::board::Board;
use crate::certificates::ca::{Ca, Challenge, Trouble, finish};
use crate::certificates::failure::record_failure;
use crate::certificates::plan::{MAX_OF_SITE, Step, WEEK, moment, next, next_question};
use crate::certificates::records::{
    ACCOUNT, Account, Issued, ORDER, Open, Order, Seconds, Site, Unreadable, Window,
    directory_in_use, fingerprint, opened, read, sealed,
};
use crate::certificates::ticket_secrets;
use crate::replication::command::{Change, Condition, Refused};
use crate::replication::store::Denied;

/// How long the CA is kept from looking for edges that do not know the proof yet.
const SPREAD: Duration = Duration::from_secs(2);
/// How long front doors take to learn what edges know. They can let a CA wait for a request, but not for a handshake.
const FRONT_DOORS: Duration = Duration::from_secs(1);
/// Orders at the same time.
const AT_ONCE: usize = 4;
/// Steps for one site in a row.
const MAX_STEPS: usize = 8;
/// How often a new order is stored again, a second apart, while the replicas take no changes.
const MAX_STORES: usize = 15;
/// The longest chain of certificates, in bytes: a register fits into a frame for edges.
const MAX_CHAIN: usize = 256 << 10;
/// Pause after an error of this replica, and the longest pause of the leader.
const MINUTE: Seconds = 60;
/// Pause while the replicas take no changes.
const SOON: Seconds = 3;
/// The leader looks at all certificates at least this often.
const LOOK: Seconds = 60 * MINUTE;
/// The pause of a replica that does not lead.
const FOLLOWER: Duration = Duration::from_secs(1);
/// Changes within this time are looked at together.
const GATHER: Duration = Duration::from_millis(200);

/// Tends all certificates.
pub(crate) struct Renewer<B> {
    pub(crate) board: B,
    pub(crate) seals: Arc<Seals>,
    pub(crate) ca: Ca,
    /// The directory of the CA that is asked now.
    pub(crate) directory: ArcSwap<String>,
    /// The name of this replica, as the author of changes.
    pub(crate) name: String,
    /// The account at the CA, until something fails.
    pub(crate) client: Mutex<Option<Client>>,
}

/// Why a step was not finished. The next one begins with the registers again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Halt {
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error("cannot store a value below tls/: {0}")]
    Denied(#[from] Denied),
    #[error(transparent)]
    Key(#[from] TlsError),
    /// The CA does not give a certificate.
    #[error(transparent)]
    Trouble(#[from] Trouble),
}

impl Halt {
    /// Another replica was faster.
    fn is_conflict(&self) -> bool {
        matches!(self, Self::Denied(Denied::Refused(Refused::Conflict { .. }) | Denied::NotLeader))
    }

    /// The replicas take changes again as soon as they have a leader.
    fn is_short(&self) -> bool {
        matches!(self, Self::Denied(Denied::NoQuorum | Denied::Unknown | Denied::Busy))
    }
}

impl<B: Board> Renewer<B> {
    pub(crate) fn new(board: B, seals: Arc<Seals>, ca: Ca, name: String) -> Arc<Self> {
        let directory = ArcSwap::from_pointee(ca.directory.clone());
        Arc::new(Self { board, seals, ca, directory, name, client: Mutex::default() })
    }

    /// Tends while this replica leads, forever.
    ///
    /// Cancel safe: registers say how far each order is.
    pub(crate) async fn run(self: &Arc<Self>) {
        let mut last = self.board.last();
        let (mut due, mut known) = (0, None);
        loop {
            last.mark_unchanged();
            if !self.board.leads() {
                known = None;
                self.board.pause(FOLLOWER).await;
                continue;
            }
            let (newest, now) = (self.newest(), self.board.now());
            // No pass plans further ahead than that, unless the clock has gone back since.
            let is_due = due <= now || due > now + LOOK;
            if known != Some(newest) || is_due {
                due = self.pass().await;
                // What the pass itself has written may be gone before the next look.
                known = Some(newest).filter(|before| *before == self.newest());
            }
            let wait = due.saturating_sub(self.board.now()).clamp(1, MINUTE);
            tokio::select! {
                () = self.board.pause(Duration::from_secs(wait)) => {}
                changed = last.changed() => if changed.is_err() { return },
            }
            self.board.pause(GATHER).await;
        }
    }

    /// Changes with the registers that matter, which purges do not, and with the secret that seals them.
    fn newest(&self) -> (u64, usize, Option<[u8; 8]>) {
        let all = [self.board.registers("site/"), self.board.registers(PREFIX)].concat();
        let last = all.iter().map(|(_, revision)| revision.seq).max().unwrap_or_default();
        (last, all.len(), self.seals.present())
    }

    /// All sites that concern a CA.
    fn sites(&self) -> BTreeMap<String, Result<Site, Unreadable>> {
        let (sites, tls) = (self.board.registers("site/"), self.board.registers(PREFIX));
        read(&self.seals, &self.directory.load(), &self.ca.profile, &sites, &tls)
    }

    /// Decides which CA is asked.
    async fn choose_ca(&self) {
        let own = &self.ca.directory;
        let known = directory_in_use(&self.seals, &self.board.registers(ACCOUNT));
        let chosen = match known.filter(|known| known != own) {
            Some(known) if !self.board.agrees_on(own).await => known,
            _ => own.clone(),
        };
        let before = self.directory.swap(Arc::new(chosen.clone()));
        if *before != chosen {
            self.lock().take();
            if chosen != *own {
                tracing::warn!(
                    own,
                    chosen,
                    "acme.directory differs from that of other replicas: the previous one stays in \
                     use until a majority has the new one"
                );
            }
        }
    }

    /// Does what is due, and returns when the next step is.
    pub(crate) async fn pass(self: &Arc<Self>) -> Seconds {
        // With another seal than the other replicas it would store what they cannot open.
        if let Err(error) = self.tickets() {
            return self.halted("", &error.into());
        }
        self.choose_ca().await;
        let now = self.board.now();
        let mut due = now + LOOK;
        let (sites, mut ready) = (self.sites(), Vec::new());
        let issued = issued_by_names(&sites);
        for (name, site) in &sites {
            let site = match site {
                Ok(site) => site,
                Err(error) => {
                    tracing::error!(site = name, %error, "cannot issue or renew a certificate");
                    continue;
                }
            };
            let same = issued.get(&fingerprint(&site.names)).into_iter().flatten();
            let elsewhere: Vec<Seconds> =
                same.filter(|(other, _)| other != name).map(|(_, at)| *at).collect();
            match next(site, &elsewhere, now) {
                Step::Wait(at) => due = due.min(at),
                _ => ready.push((name.clone(), elsewhere)),
            }
        }
        let mut working = JoinSet::new();
        for (name, elsewhere) in ready {
            if working.len() >= AT_ONCE {
                due = due.min(joined(&mut working).await.unwrap_or(due));
            }
            working.spawn(Arc::clone(self).tend(name, elsewhere));
        }
        while let Some(at) = joined(&mut working).await {
            due = due.min(at);
        }
        match self.clean().await {
            Ok(at) => due.min(at),
            Err(halt) => self.halted("", &halt).min(due),
        }
    }

    /// Takes steps for one site until it has to wait, and returns for how long.
    async fn tend(self: Arc<Self>, name: String, elsewhere: Vec<Seconds>) -> Seconds {
        for _ in 0..MAX_STEPS {
            let site = match self.site(&name) {
                Ok(site) => site,
                Err(error) => return self.halted(&name, &error.into()),
            };
            let step = next(&site, &elsewhere, self.board.now());
            if let Step::Wait(at) = step {
                return at;
            }
            if let Err(halt) = self.take(&name, site, &step).await {
                return self.halted(&name, &halt);
            }
        }
        self.board.now() + MINUTE
    }

    /// When to go on after an error of this replica.
    fn halted(&self, site: &str, halt: &Halt) -> Seconds {
        if halt.is_conflict() {
            return self.board.now() + 1;
        }
        tracing::warn!(site, %halt, "a step of a certificate order did not finish");
        self.board.now() + if halt.is_short() { SOON } else { MINUTE }
    }

    async fn take(&self, name: &str, site: Site, step: &Step) -> Result<(), Halt> {
        match step {
            Step::Wait(_) => Ok(()),
            Step::Begin => self.begin(name, site).await,
            Step::Proceed => match self.proceed(name, &site).await {
                Ok(chain) => self.issued(name, site, chain).await,
                Err(Halt::Trouble(trouble)) => self.failed(name, &trouble).await,
                Err(halt) => Err(halt),
            },
            Step::AskWindow => self.ask_window(name, site).await,
            Step::Note => {
                let unwanted_since = site.names.is_empty().then(|| self.board.now());
                let order = Order { unwanted_since, ..site.order };
                self.put_order(name, &order, site.ordered_at).await.map(drop)
            }
            Step::RetryRejected => {
                let order = Order { rejected: None, ..site.order };
                self.put_order(name, &order, site.ordered_at).await.map(drop)
            }
            Step::Forget => {
                for (key, at) in [(CERTIFICATE, site.certified_at), (ORDER, site.ordered_at)] {
                    if at.is_some() {
                        self.put::<()>(&format!("{key}{name}"), None, at).await?;
                    }
                }
                Ok(())
            }
        }
    }

    /// Stores the key of a new order.
    async fn begin(&self, name: &str, site: Site) -> Result<(), Halt> {
        let (key, directory) = (Private(new_key()?.serialize_pem()), self.directory.load());
        let open = Some(Open { key, url: None, directory: Some(directory.to_string()) });
        let failures = if site.is_as_ordered() { site.order.failures } else { 0 };
        let (is_dns, names) = (site.selects_dns(), site.names);
        let order = Order { names, is_dns, open, failures, not_before: 0, ..site.order };
        self.put_order(name, &order, site.ordered_at).await.map(drop)
    }

    /// Goes on with the open order at the CA, up to the chain of certificates.
    async fn proceed(&self, name: &str, site: &Site) -> Result<String, Halt> {
        let none = || Trouble::passing("there is no open order");
        let open = site.order.open.clone().ok_or_else(none)?;
        let validation = self.ca.validation().with_challenge(site.challenge);
        validation.check_hosts(&site.names).map_err(Trouble::passing)?;
        let client = self.client().await?;
        let url = match open.url.clone() {
            Some(url) => url,
            None => {
                // Without a majority it could not store the URL, and would open one order after the other.
                let seen = self.put_order(name, &site.order, site.ordered_at).await?;
                let url = self.ca.open(&client, &site.names, replaced(site)).await?;
                let open = Some(Open { url: Some(url.clone()), ..open.clone() });
                let order = Order { open, ..site.order.clone() };
                self.keep_order(name, &order, Some(seen)).await?;
                url
            }
        };
        let prove = |challenges| self.prove(name, challenges);
        let rest = |span| self.board.pause(span);
        Ok(finish(&client, &url, &site.names, &open.key.0, validation, prove, rest).await?)
    }

    /// Lets edges and front doors answer the CA.
    async fn prove(&self, site: &str, challenges: Vec<Challenge>) -> Result<(), Trouble> {
        let mut last = None;
        let is_in_handshake = challenges.iter().any(|challenge| challenge.host.is_some());
        let is_dns = challenges.iter().any(|challenge| challenge.txt_name.is_some());
        for Challenge { token, answer, host, txt_name } in challenges {
            let key = format!("{PROOF}{token}");
            let proof = Proof { site: site.to_owned(), answer, host, txt_name };
            let stored = async {
                let value = Some(sealed(&self.seals, &key, &proof)?);
                self.write(&key, value, Condition::Any).await
            };
            last = Some(stored.await.map_err(|halt| Trouble::passing(halt.to_string()))?);
        }
        if let Some(seq) = last {
            self.board.applied(seq, SPREAD).await;
            if is_in_handshake {
                self.board.pause(FRONT_DOORS).await;
            } else if let Some(dns) = self.ca.dns.as_ref().filter(|_| is_dns) {
                // Front doors poll any replica, so the leader cannot see what they have.
                self.board.pause(dns.propagation_delay.get()).await;
            }
        }
        Ok(())
    }

    /// Gives a new certificate to the edges.
    async fn issued(&self, name: &str, site: Site, chain: String) -> Result<(), Halt> {
        let Some(Open { key, .. }) = site.order.open else { return Ok(()) };
        let certificate = match certificate(chain, key, &self.directory.load()) {
            Ok(certificate) => certificate,
            Err(why) => {
                // The limits of the CA count it all the same.
                let Site { order, ordered_at, .. } = self.site(name)?;
                let order = Order { issued: self.counted(&order), open: None, ..order };
                self.put_order(name, &order, ordered_at).await?;
                let why = format!("the CA sent a certificate that cannot be used: {why}");
                return self.failed(name, &Trouble::void(why)).await;
            }
        };
        if site.certificate.as_ref() != Some(&certificate) {
            let key = format!("{CERTIFICATE}{name}");
            self.put(&key, Some(&certificate), site.certified_at).await?;
        }
        let Site { order, ordered_at, .. } = self.site(name)?;
        let issued = self.counted(&order);
        let Order { names, window, rejected, .. } = order;
        let order = Order { names, issued, window, rejected, ..Order::default() };
        self.put_order(name, &order, ordered_at).await?;
        let expires = timestamp::format_seconds(Duration::from_secs(certificate.expires));
        tracing::info!(site = name, names = ?certificate.names, %expires, "certificate issued");
        Ok(())
    }

    /// The certificates of the last week, and the one that `order` has just brought.
    fn counted(&self, order: &Order) -> Vec<Issued> {
        let now = self.board.now();
        let issued = Issued { names: fingerprint(&order.names), at: now };
        let recent = order.issued.iter().filter(|one| one.at + WEEK > now).cloned();
        let mut all: Vec<Issued> = recent.chain([issued]).collect();
        all.drain(..all.len().saturating_sub(MAX_OF_SITE));
        all
    }

    /// Stores a failure, and when to try again.
    async fn failed(&self, name: &str, trouble: &Trouble) -> Result<(), Halt> {
        self.lock().take(); // the CA may have other URLs now
        let site = self.site(name)?;
        let ordered_at = site.ordered_at;
        let order = record_failure(name, site, trouble, self.board.now());
        self.put_order(name, &order, ordered_at).await.map(drop)
    }

    async fn ask_window(&self, name: &str, site: Site) -> Result<(), Halt> {
        let id = site.certificate.as_ref().and_then(|one| one.renewal_id.clone());
        let Some(id) = id else { return Ok(()) };
        let answer = match self.client().await {
            Ok(client) => self.ca.window(&client, &id).await,
            Err(Halt::Trouble(trouble)) => Err(trouble),
            Err(halt) => return Err(halt),
        };
        let now = self.board.now();
        let mut order = site.order;
        let mut again = None;
        match answer {
            Ok(None) => {}
            Ok(Some((start, end, wish))) => {
                again = Some(wish);
                let same = order.window.take();
                let same = same.filter(|old| (&old.of, old.start, old.end) == (&id, start, end));
                let at = moment(start, end, sys::random_u64());
                order.window = Some(same.unwrap_or(Window { of: id, start, end, at }));
            }
            Err(Trouble { why, retry_after, .. }) => {
                again = retry_after;
                self.lock().take();
                tracing::warn!(site = name, why, "the CA provides no renewal information");
            }
        }
        order.ask_window = next_question(now, again);
        self.put_order(name, &order, site.ordered_at).await.map(drop)
    }

    /// The account at the CA. Its key is stored before it is used.
    async fn client(&self) -> Result<Client, Halt> {
        let known = self.lock().clone();
        if let Some(client) = known {
            return Ok(client);
        }
        let stored = self.board.registers(ACCOUNT).into_iter().find(|(key, _)| key == ACCOUNT);
        let at = stored.as_ref().map(|(_, revision)| revision.seq);
        let stored = stored.map(|(key, revision)| opened::<Account>(&self.seals, &key, &revision));
        let directory = self.directory.load_full();
        let account = match stored.transpose()?.filter(|one| one.directory == *directory) {
            Some(account) => account,
            None => {
                let key = Private(new_key()?.serialize_pem());
                let account = Account { directory: directory.to_string(), key };
                self.put(ACCOUNT, Some(&account), at).await?;
                account
            }
        };
        let client = self.ca.account(&directory, &account.key.0).await?;
        *self.lock() = Some(client.clone());
        Ok(client)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Client>> {
        self.client.lock()
    }

    /// Removes proofs that no order needs, turns ticket secrets, and seals old values anew. Returns when
    /// the secrets turn again.
    async fn clean(&self) -> Result<Seconds, Halt> {
        let sites = self.sites();
        let is_open = |name: &str| match sites.get(name) {
            Some(Ok(site)) => site.order.open.is_some(),
            Some(Err(_)) => true,
            None => false,
        };
        for (key, revision) in self.board.registers(PREFIX) {
            let at = Some(revision.seq);
            let text = revision.value.as_ref().and_then(Value::as_str).unwrap_or_default();
            if !is_encrypted(text) {
                continue; // a value of an operator
            }
            if key.starts_with(PROOF) {
                let is_needed = |proof: Proof| is_open(&proof.site);
                if !opened(&self.seals, &key, &revision).is_ok_and(is_needed) {
                    self.put::<()>(&key, None, at).await?;
                }
            } else if !self.seals.is_present(text) {
                let Ok(value) = opened::<Value>(&self.seals, &key, &revision) else { continue };
                self.put(&key, Some(&value), at).await?;
                tracing::info!(
                    key,
                    "encrypted again with the first key in acme.encryption_key_file"
                );
            }
        }
        self.turn_tickets().await
    }

    /// The secrets of session tickets, which exist after the first pass, and the revision of their register.
    fn tickets(&self) -> Result<Option<(TicketSecrets, u64)>, Unreadable> {
        let stored = self.board.registers(TICKETS).into_iter().find(|(key, _)| key == TICKETS);
        let known = stored.map(|(key, revision)| {
            opened(&self.seals, &key, &revision).map(|secrets| (secrets, revision.seq))
        });
        known.transpose()
    }

    /// Turns the secrets of session tickets if that is due, and returns when the next turn is.
    async fn turn_tickets(&self) -> Result<Seconds, Halt> {
        let now = self.board.now();
        let (known, at) = self.tickets()?.unzip();
        let due = ticket_secrets::due(known.as_ref(), now);
        if due > now {
            return Ok(due);
        }
        let secrets = ticket_secrets::turned(known, now)?;
        self.put(TICKETS, Some(&secrets), at).await?;
        Ok(ticket_secrets::due(Some(&secrets), now))
    }

    /// The present state of one site.
    fn site(&self, name: &str) -> Result<Site, Unreadable> {
        let of = |prefix: &str| self.board.registers(&format!("{prefix}{name}"));
        let tls = [of(ORDER), of(CERTIFICATE)].concat();
        let (directory, profile) = (self.directory.load(), &self.ca.profile);
        let site = read(&self.seals, &directory, profile, &of("site/"), &tls).remove(name);
        site.unwrap_or_else(|| Ok(Site::default()))
    }

    async fn put_order(&self, name: &str, order: &Order, seen: Option<u64>) -> Result<u64, Halt> {
        self.put(&format!("{ORDER}{name}"), Some(order), seen).await
    }

    /// Stores what the CA has begun, as soon as there is a majority: an order that no register names is lost.
    async fn keep_order(&self, name: &str, order: &Order, seen: Option<u64>) -> Result<u64, Halt> {
        for _ in 0..MAX_STORES {
            match self.put_order(name, order, seen).await {
                Err(halt) if halt.is_short() => self.board.pause(FOLLOWER).await,
                done => return done,
            }
        }
        self.put_order(name, order, seen).await
    }

    /// Seals and stores a value, if the register still has the revision `seen`. Returns the new one.
    async fn put<T: Serialize>(
        &self,
        key: &str,
        value: Option<&T>,
        seen: Option<u64>,
    ) -> Result<u64, Halt> {
        let value = value.map(|value| sealed(&self.seals, key, value)).transpose()?;
        let condition = seen.map_or(Condition::Absent, |seen| Condition::Revisions(vec![seen]));
        self.write(key, value, condition).await
    }

    async fn write(
        &self,
        key: &str,
        value: Option<Value>,
        condition: Condition,
    ) -> Result<u64, Halt> {
        let change = Change { key: key.to_owned(), value, condition, by: self.name.clone() };
        Ok(self.board.change(change).await?.seq)
    }
}

/// The sites that got certificates in the last week, and when, by the fingerprint of the names.
fn issued_by_names(
    sites: &BTreeMap<String, Result<Site, Unreadable>>,
) -> BTreeMap<String, Vec<(String, Seconds)>> {
    let mut all: BTreeMap<String, Vec<(String, Seconds)>> = BTreeMap::new();
    for (name, site) in sites {
        for one in site.iter().flat_map(|site| &site.order.issued) {
            all.entry(one.names.clone()).or_default().push((name.clone(), one.at));
        }
    }
    all
}

/// The next finished site, with the time of its next step. After a panic that is with the next change, or in an
/// hour: to begin again at once could use up the limits of the CA.
async fn joined(working: &mut JoinSet<Seconds>) -> Option<Seconds> {
    let done = working.join_next().await?;
    Some(done.unwrap_or_else(|error| {
        tracing::error!(%error, "certificate renewal task failed");
        Seconds::MAX
    }))
}

/// The certificate that an order renews, if the CA wants to know. Not after a failure: it may have caused it.
fn replaced(site: &Site) -> Option<&str> {
    let id = site.certificate_of_ca()?.renewal_id.as_deref()?;
    let window = site.order.window.as_ref().filter(|window| window.of == id);
    (site.order.failures == 0).then_some(window)?.map(|_| id)
}

fn certificate(chain: String, key: Private, directory: &str) -> Result<SiteCertificate, String> {
    if chain.len() > MAX_CHAIN {
        return Err(format!("its chain is longer than {MAX_CHAIN} bytes"));
    }
    let read = Certificate::from_pem(chain.as_bytes(), key.0.as_bytes());
    let read = read.map_err(|error| error.to_string())?;
    let id = read.chain().first().and_then(|first| CertificateIdentifier::try_from(first).ok());
    Ok(SiteCertificate {
        names: read.names.clone(),
        valid_from: read.valid_from.as_secs(),
        expires: read.expires.as_secs(),
        renewal_id: id.map(|id| id.to_string()),
        directory: Some(directory.to_owned()),
        chain,
        key,
    })
}
