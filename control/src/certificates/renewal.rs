//! Orders and renews certificates, and rotates the secrets of session tickets. Runs only on the
//! leader.
//!
//! [`plan`](super::plan) decides each step from the registers and the time, so a new leader
//! continues where the last one stopped.
//!
//! # Invariants
//! - A register only changes from the revision that was read.
//! - The private key of a certificate is stored before the order is sent to the CA, and by the same
//!   leader.
//! - Validation is requested only after all connected edges have the challenge response, or
//!   [`PROPAGATION_TIMEOUT`] has passed.
//! - The CA is switched only if a majority of the replicas is configured with the new one. Two
//!   majorities have a replica in common, so leaders with different files do not keep reordering
//!   every certificate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use instant_acme::{Account as Client, CertificateIdentifier};
use meridian_config::site_secrets::is_encrypted;
use meridian_config::timestamp;
use meridian_control_node::sys;
use meridian_control_replication::command::{CommandRejection, Condition, RegisterChange};
use meridian_control_replication::store::OperationError;
use meridian_control_tls::authority::new_key;
use meridian_control_tls::certificate::{Certificate, parse_info};
use meridian_control_tls::encryption::Keyring;
use meridian_control_tls::error::{EncryptionError, TlsError};
use meridian_control_tls::site_tls::{
    AcmeChallenge, CERT_PREFIX, CHALLENGE_PREFIX, PrivateKeyPem, SiteCertificate, TICKETS_KEY,
    TLS_PREFIX, TicketSecrets,
};
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::certificates::ca::{AcmeError, Ca, PendingChallenge, complete_order};
use crate::certificates::failure::record_failure;
use crate::certificates::plan::{
    MAX_PER_SITE, Step, WEEK, drops_hosts_early, next_step, next_window_poll, random_time,
};
use crate::certificates::records::{
    ACCOUNT, Account, Issuance, ORDER, OpenOrder, Order, RecordError, RenewalWindow, Seconds,
    SiteState, decrypt_record, directory_in_use, encrypt_record, hash_names, read_sites,
};
use crate::certificates::store::AcmeStore;
use crate::certificates::ticket_secrets;

/// Max wait for edges to receive a challenge response before validation is requested.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);
/// How far front doors lag behind edges. A front door can hold the CA's HTTP-01 request until it
/// has the challenge, but not a TLS-ALPN-01 handshake.
const FRONT_DOOR_DELAY: Duration = Duration::from_secs(1);
/// Max concurrent orders.
const MAX_CONCURRENT: usize = 4;
/// Max consecutive steps for one site.
const MAX_STEPS: usize = 8;
/// Max retries to store a new order, a second apart, while the replicas accept no writes.
const MAX_STORE_RETRIES: usize = 15;
/// Max size of a certificate chain in bytes, so that its register fits into a frame for edges.
const MAX_CHAIN_SIZE: usize = 256 << 10;
/// Delay after an error of this replica, and the longest sleep of the leader.
const MINUTE: Seconds = 60;
/// Retry delay while the replicas accept no writes.
const SHORT_RETRY: Seconds = 3;
/// The leader checks all certificates at least this often.
const CHECK_INTERVAL: Seconds = 60 * MINUTE;
/// How long a follower sleeps between leadership checks.
const FOLLOWER_SLEEP: Duration = Duration::from_secs(1);
/// Changes within this time are processed together.
const DEBOUNCE: Duration = Duration::from_millis(200);

/// Orders and renews all certificates.
pub(crate) struct Renewer<B> {
    pub(crate) store: B,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) ca: Ca,
    /// The directory of the current CA.
    pub(crate) directory: ArcSwap<String>,
    /// The name of this replica, as the author of changes.
    pub(crate) name: String,
    /// The account at the CA, cached until something fails.
    pub(crate) client: Mutex<Option<Client>>,
}

/// Why a step failed. The next step starts from the registers again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Encrypt(#[from] EncryptionError),
    #[error("cannot store a value below tls/: {0}")]
    Store(#[from] OperationError),
    #[error(transparent)]
    Key(#[from] TlsError),
    /// The CA did not issue a certificate.
    #[error(transparent)]
    Acme(#[from] AcmeError),
    #[error("an edge rejects the site, and may serve hosts that the new certificate would lack")]
    SiteRejected,
}

impl StepError {
    /// Whether another replica wrote first, or became the leader.
    fn is_conflict(&self) -> bool {
        matches!(
            self,
            Self::Store(
                OperationError::Rejected(CommandRejection::Conflict { .. })
                    | OperationError::NotLeader
            )
        )
    }

    /// Whether writes will succeed again as soon as the replicas have a leader.
    fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Store(OperationError::NoQuorum | OperationError::Unknown | OperationError::Busy)
        )
    }
}

impl<B: AcmeStore> Renewer<B> {
    pub(crate) fn new(store: B, keyring: Arc<Keyring>, ca: Ca, name: String) -> Arc<Self> {
        let directory = ArcSwap::from_pointee(ca.directory.clone());
        Arc::new(Self { store, keyring, ca, directory, name, client: Mutex::default() })
    }

    /// Runs forever, and processes certificates while this replica is the leader.
    ///
    /// Cancel safe: the progress of each order is stored in registers.
    pub(crate) async fn run(self: &Arc<Self>) {
        let mut last = self.store.watch_log();
        let mut due = 0;
        let mut processed = None;
        loop {
            last.mark_unchanged();
            if !self.store.is_leader() {
                processed = None;
                self.store.delay(FOLLOWER_SLEEP).await;
                continue;
            }
            let version = self.state_version();
            let now = self.store.now();
            // No pass schedules further ahead than `CHECK_INTERVAL`, so a later time means that the
            // clock has gone back.
            let is_due = due <= now || due > now + CHECK_INTERVAL;
            if processed != Some(version) || is_due {
                due = self.run_pass().await;
                // If the pass wrote anything, run another one: those writes may be undone before
                // the next check.
                processed = Some(version).filter(|before| *before == self.state_version());
            }
            let wait = due.saturating_sub(self.store.now()).clamp(1, MINUTE);
            tokio::select! {
                () = self.store.delay(Duration::from_secs(wait)) => {}
                changed = last.changed() => if changed.is_err() { return },
            }
            self.store.delay(DEBOUNCE).await;
        }
    }

    /// A value that changes with the site and TLS registers and with the encryption key, but not
    /// with purges.
    fn state_version(&self) -> (u64, usize, Option<[u8; 8]>) {
        let all = [self.store.registers("site/"), self.store.registers(TLS_PREFIX)].concat();
        let last = all.iter().map(|(_, revision)| revision.seq).max().unwrap_or_default();
        (last, all.len(), self.keyring.primary_fingerprint())
    }

    /// All sites that need or have a certificate from a CA.
    fn load_sites(&self) -> BTreeMap<String, Result<SiteState, RecordError>> {
        let sites = self.store.registers("site/");
        let tls = self.store.registers(TLS_PREFIX);
        read_sites(&self.keyring, &self.directory.load(), &self.ca.profile, &sites, &tls)
    }

    /// Decides which CA to use.
    async fn choose_ca(&self) {
        let own = &self.ca.directory;
        let in_use = directory_in_use(&self.keyring, &self.store.registers(ACCOUNT));
        let chosen = match in_use.filter(|in_use| in_use != own) {
            Some(in_use) if !self.store.majority_uses(own).await => in_use,
            _ => own.clone(),
        };
        let before = self.directory.swap(Arc::new(chosen.clone()));
        if *before != chosen {
            self.cached_client().take();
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

    /// Runs all steps that are due, and returns the time of the next one.
    pub(crate) async fn run_pass(self: &Arc<Self>) -> Seconds {
        // With a different encryption key, this replica would store values that the others cannot
        // decrypt.
        if let Err(error) = self.load_tickets() {
            return self.handle_error("", &error.into());
        }
        self.choose_ca().await;
        let now = self.store.now();
        let mut due = now + CHECK_INTERVAL;
        let sites = self.load_sites();
        let mut ready = Vec::new();
        let issued = issued_by_names(&sites);
        for (name, site) in &sites {
            let site = match site {
                Ok(site) => site,
                Err(error) => {
                    tracing::error!(site = name, %error, "cannot issue or renew a certificate");
                    continue;
                }
            };
            let matching = issued.get(&hash_names(&site.names)).into_iter().flatten();
            let other_issuances: Vec<Seconds> =
                matching.filter(|(other, _)| other != name).map(|(_, at)| *at).collect();
            match next_step(site, &other_issuances, now) {
                Step::Wait(at) => due = due.min(at),
                _ => ready.push((name.clone(), other_issuances)),
            }
        }
        let mut tasks = JoinSet::new();
        for (name, other_issuances) in ready {
            if tasks.len() >= MAX_CONCURRENT {
                due = due.min(join_next_site(&mut tasks).await.unwrap_or(due));
            }
            tasks.spawn(Arc::clone(self).process_site(name, other_issuances));
        }
        while let Some(at) = join_next_site(&mut tasks).await {
            due = due.min(at);
        }
        match self.clean_up().await {
            Ok(at) => due.min(at),
            Err(halt) => self.handle_error("", &halt).min(due),
        }
    }

    /// Runs steps for one site until it has to wait, and returns the time of its next step.
    async fn process_site(self: Arc<Self>, name: String, other_issuances: Vec<Seconds>) -> Seconds {
        for _ in 0..MAX_STEPS {
            let site = match self.load_site(&name) {
                Ok(site) => site,
                Err(error) => return self.handle_error(&name, &error.into()),
            };
            let step = next_step(&site, &other_issuances, self.store.now());
            if let Step::Wait(at) = step {
                return at;
            }
            if let Err(halt) = self.run_step(&name, site, &step).await {
                return self.handle_error(&name, &halt);
            }
        }
        self.store.now() + MINUTE
    }

    /// Handles a local error, as opposed to one from the CA, and returns when to retry.
    fn handle_error(&self, site: &str, halt: &StepError) -> Seconds {
        if halt.is_conflict() {
            return self.store.now() + 1;
        }
        tracing::warn!(site, %halt, "a step of a certificate order did not finish");
        self.store.now() + if halt.is_transient() { SHORT_RETRY } else { MINUTE }
    }

    async fn run_step(&self, name: &str, site: SiteState, step: &Step) -> Result<(), StepError> {
        match step {
            Step::Wait(_) => Ok(()),
            Step::StartOrder => {
                self.put_order(name, &site.open_order()?, site.order_revision).await.map(drop)
            }
            Step::ContinueOrder => match self.continue_order(name, &site).await {
                Ok(chain) => self.store_certificate(name, site, chain).await,
                Err(StepError::Acme(error)) => self.store_failure(name, &error).await,
                Err(halt) => Err(halt),
            },
            Step::PollWindow => self.poll_window(name, site).await,
            Step::UpdateUnwanted => {
                let unwanted_since = site.names.is_empty().then(|| self.store.now());
                let order = Order { unwanted_since, ..site.order };
                self.put_order(name, &order, site.order_revision).await.map(drop)
            }
            Step::RetryRejected => {
                let order = Order { rejected: None, ..site.order };
                self.put_order(name, &order, site.order_revision).await.map(drop)
            }
            Step::Delete => {
                for (key, revision) in
                    [(CERT_PREFIX, site.cert_revision), (ORDER, site.order_revision)]
                {
                    if revision.is_some() {
                        self.put_encrypted::<()>(&format!("{key}{name}"), None, revision).await?;
                    }
                }
                Ok(())
            }
        }
    }

    /// Continues the open order at the CA, and returns the certificate chain.
    async fn continue_order(&self, name: &str, site: &SiteState) -> Result<String, StepError> {
        let no_order = || AcmeError::transient("there is no open order");
        let open = site.order.open.clone().ok_or_else(no_order)?;
        self.check_dropped_hosts(name, site)?;
        let validation = self.ca.validation().with_challenge(site.challenge);
        validation.check_hosts(&site.names).map_err(AcmeError::transient)?;
        let client = self.get_client().await?;
        let url = match open.url.clone() {
            Some(url) => url,
            None => {
                // This write checks for a quorum first: without one, the URL could not be stored,
                // and each retry would create another order.
                let revision = self.put_order(name, &site.order, site.order_revision).await?;
                let url = self
                    .ca
                    .create_order(&client, &site.names, replaced_certificate_id(site))
                    .await?;
                let open = Some(OpenOrder { url: Some(url.clone()), ..open.clone() });
                let order = Order { open, ..site.order.clone() };
                self.put_order_retrying(name, &order, Some(revision)).await?;
                url
            }
        };
        let publish = |challenges| self.publish_challenges(name, challenges);
        let sleep = |duration| self.store.delay(duration);
        let chain =
            complete_order(&client, &url, &site.names, &open.key.0, validation, publish, sleep)
                .await?;
        self.check_dropped_hosts(name, site)?; // a rejection takes a heartbeat to arrive
        Ok(chain)
    }

    /// An edge that rejects a site keeps serving its earlier hosts, which need their certificate.
    fn check_dropped_hosts(&self, name: &str, site: &SiteState) -> Result<(), StepError> {
        if drops_hosts_early(site, self.store.now()) && self.store.is_site_rejected(name) {
            return Err(StepError::SiteRejected);
        }
        Ok(())
    }

    /// Publishes the challenge responses to edges and front doors.
    async fn publish_challenges(
        &self,
        site: &str,
        challenges: Vec<PendingChallenge>,
    ) -> Result<(), AcmeError> {
        let mut last = None;
        let is_alpn = challenges.iter().any(|challenge| challenge.host.is_some());
        let is_dns = challenges.iter().any(|challenge| challenge.txt_name.is_some());
        for PendingChallenge { token, key_authorization, host, txt_name } in challenges {
            let key = format!("{CHALLENGE_PREFIX}{token}");
            let proof =
                AcmeChallenge { site: site.to_owned(), answer: key_authorization, host, txt_name };
            let stored = async {
                let value = Some(encrypt_record(&self.keyring, &key, &proof)?);
                self.write_register(&key, value, Condition::Any).await
            };
            last = Some(stored.await.map_err(|halt| AcmeError::transient(halt.to_string()))?);
        }
        if let Some(seq) = last {
            self.store.wait_applied(seq, PROPAGATION_TIMEOUT).await;
            if is_alpn {
                self.store.delay(FRONT_DOOR_DELAY).await;
            } else if let Some(dns) = self.ca.dns.as_ref().filter(|_| is_dns) {
                // Front doors poll any replica, so the leader cannot tell when they have the TXT
                // record.
                self.store.delay(dns.propagation_delay.get()).await;
            }
        }
        Ok(())
    }

    /// Stores a new certificate, which distributes it to the edges.
    async fn store_certificate(
        &self,
        name: &str,
        site: SiteState,
        chain: String,
    ) -> Result<(), StepError> {
        let Some(OpenOrder { key, .. }) = site.order.open else { return Ok(()) };
        let certificate = match parse_certificate(chain, key, &self.directory.load()) {
            Ok(certificate) => certificate,
            Err(why) => {
                // An unusable certificate still counts towards the CA's rate limits.
                let SiteState { order, order_revision, .. } = self.load_site(name)?;
                let order = Order { issued: self.recent_issuances(&order), open: None, ..order };
                self.put_order(name, &order, order_revision).await?;
                let why = format!("the CA sent a certificate that cannot be used: {why}");
                return self.store_failure(name, &AcmeError::fatal(why)).await;
            }
        };
        if site.certificate.as_ref() != Some(&certificate) {
            let key = format!("{CERT_PREFIX}{name}");
            self.put_encrypted(&key, Some(&certificate), site.cert_revision).await?;
        }
        let SiteState { order, order_revision, .. } = self.load_site(name)?;
        let issued = self.recent_issuances(&order);
        let Order { names, window, rejected, .. } = order;
        let order = Order { names, issued, window, rejected, ..Order::default() };
        self.put_order(name, &order, order_revision).await?;
        let expires = timestamp::format_seconds(Duration::from_secs(certificate.expires));
        tracing::info!(site = name, names = ?certificate.names, %expires, "certificate issued");
        Ok(())
    }

    /// The issuances of the last week, plus the one that `order` has just completed.
    fn recent_issuances(&self, order: &Order) -> Vec<Issuance> {
        let now = self.store.now();
        let issued = Issuance { names: hash_names(&order.names), at: now };
        let recent = order.issued.iter().filter(|record| record.at + WEEK > now).cloned();
        let mut all: Vec<Issuance> = recent.chain([issued]).collect();
        all.drain(..all.len().saturating_sub(MAX_PER_SITE));
        all
    }

    /// Stores a failure, and when to try again.
    async fn store_failure(&self, name: &str, error: &AcmeError) -> Result<(), StepError> {
        self.cached_client().take(); // the CA's URLs may have changed
        let site = self.load_site(name)?;
        let ordered_at = site.order_revision;
        let order = record_failure(name, site, error, self.store.now());
        self.put_order(name, &order, ordered_at).await.map(drop)
    }

    async fn poll_window(&self, name: &str, site: SiteState) -> Result<(), StepError> {
        let id = site.certificate.as_ref().and_then(|record| record.renewal_id.clone());
        let Some(id) = id else { return Ok(()) };
        let result = match self.get_client().await {
            Ok(client) => self.ca.renewal_window(&client, &id).await,
            Err(StepError::Acme(error)) => Err(error),
            Err(halt) => return Err(halt),
        };
        let now = self.store.now();
        let mut order = site.order;
        let mut next_poll = None;
        match result {
            Ok(None) => {}
            Ok(Some((start, end, interval))) => {
                next_poll = Some(interval);
                let matching = order.window.take();
                let matching =
                    matching.filter(|old| (&old.of, old.start, old.end) == (&id, start, end));
                let at = random_time(start, end, sys::random_u64());
                order.window = Some(matching.unwrap_or(RenewalWindow { of: id, start, end, at }));
            }
            Err(AcmeError { message, retry_after, .. }) => {
                next_poll = retry_after;
                self.cached_client().take();
                tracing::warn!(
                    site = name,
                    why = message,
                    "the CA provides no renewal information"
                );
            }
        }
        order.ask_window = next_window_poll(now, next_poll);
        self.put_order(name, &order, site.order_revision).await.map(drop)
    }

    /// Returns the client for the ACME account. A new account key is stored before it is used.
    async fn get_client(&self) -> Result<Client, StepError> {
        let cached = self.cached_client().clone();
        if let Some(client) = cached {
            return Ok(client);
        }
        let stored = self.store.registers(ACCOUNT).into_iter().find(|(key, _)| key == ACCOUNT);
        let seq = stored.as_ref().map(|(_, revision)| revision.seq);
        let stored =
            stored.map(|(key, revision)| decrypt_record::<Account>(&self.keyring, &key, &revision));
        let directory = self.directory.load_full();
        let account = match stored.transpose()?.filter(|record| record.directory == *directory) {
            Some(account) => account,
            None => {
                let key = PrivateKeyPem(new_key()?.serialize_pem());
                let account = Account { directory: directory.to_string(), key };
                self.put_encrypted(ACCOUNT, Some(&account), seq).await?;
                account
            }
        };
        let client = self.ca.get_account(&directory, &account.key.0).await?;
        *self.cached_client() = Some(client.clone());
        Ok(client)
    }

    fn cached_client(&self) -> MutexGuard<'_, Option<Client>> {
        self.client.lock()
    }

    /// Removes challenge responses that no order needs, rotates ticket secrets, and re-encrypts
    /// values with the current key. Returns the time of the next rotation.
    async fn clean_up(&self) -> Result<Seconds, StepError> {
        let sites = self.load_sites();
        let is_open = |name: &str| match sites.get(name) {
            Some(Ok(site)) => site.order.open.is_some(),
            Some(Err(_)) => true,
            None => false,
        };
        for (key, revision) in self.store.registers(TLS_PREFIX) {
            let seq = Some(revision.seq);
            let text = revision.value.as_ref().and_then(Value::as_str).unwrap_or_default();
            if !is_encrypted(text) {
                continue; // written by an operator
            }
            if key.starts_with(CHALLENGE_PREFIX) {
                let is_needed = |proof: AcmeChallenge| is_open(&proof.site);
                if !decrypt_record(&self.keyring, &key, &revision).is_ok_and(is_needed) {
                    self.put_encrypted::<()>(&key, None, seq).await?;
                }
            } else if !self.keyring.uses_primary_key(text) {
                let Ok(value) = decrypt_record::<Value>(&self.keyring, &key, &revision) else {
                    continue;
                };
                self.put_encrypted(&key, Some(&value), seq).await?;
                tracing::info!(
                    key,
                    "encrypted again with the first key in acme.encryption_key_file"
                );
            }
        }
        self.rotate_tickets().await
    }

    /// The secrets of session tickets, which exist after the first pass, and the revision of their register.
    fn load_tickets(&self) -> Result<Option<(TicketSecrets, u64)>, RecordError> {
        let stored =
            self.store.registers(TICKETS_KEY).into_iter().find(|(key, _)| key == TICKETS_KEY);
        let decrypted = stored.map(|(key, revision)| {
            decrypt_record(&self.keyring, &key, &revision).map(|secrets| (secrets, revision.seq))
        });
        decrypted.transpose()
    }

    /// Rotates the secrets of session tickets if that is due, and returns the time of the next
    /// rotation.
    async fn rotate_tickets(&self) -> Result<Seconds, StepError> {
        let now = self.store.now();
        let (current, revision) = self.load_tickets()?.unzip();
        let due = ticket_secrets::next_rotation(current.as_ref(), now);
        if due > now {
            return Ok(due);
        }
        let secrets = ticket_secrets::rotate(current, now)?;
        self.put_encrypted(TICKETS_KEY, Some(&secrets), revision).await?;
        Ok(ticket_secrets::next_rotation(Some(&secrets), now))
    }

    /// The current state of one site.
    fn load_site(&self, name: &str) -> Result<SiteState, RecordError> {
        let with_prefix = |prefix: &str| self.store.registers(&format!("{prefix}{name}"));
        let tls = [with_prefix(ORDER), with_prefix(CERT_PREFIX)].concat();
        let directory = self.directory.load();
        let profile = &self.ca.profile;
        let site = read_sites(&self.keyring, &directory, profile, &with_prefix("site/"), &tls)
            .remove(name);
        site.unwrap_or_else(|| Ok(SiteState::default()))
    }

    async fn put_order(
        &self,
        name: &str,
        order: &Order,
        revision: Option<u64>,
    ) -> Result<u64, StepError> {
        self.put_encrypted(&format!("{ORDER}{name}"), Some(order), revision).await
    }

    /// Stores an order that the CA has created, and retries until there is a quorum: an order whose
    /// URL is not stored is lost.
    async fn put_order_retrying(
        &self,
        name: &str,
        order: &Order,
        revision: Option<u64>,
    ) -> Result<u64, StepError> {
        for _ in 0..MAX_STORE_RETRIES {
            match self.put_order(name, order, revision).await {
                Err(halt) if halt.is_transient() => self.store.delay(FOLLOWER_SLEEP).await,
                result => return result,
            }
        }
        self.put_order(name, order, revision).await
    }

    /// Encrypts and stores a value, if the register still has the revision `revision`. Returns the
    /// new revision.
    async fn put_encrypted<T: Serialize>(
        &self,
        key: &str,
        value: Option<&T>,
        revision: Option<u64>,
    ) -> Result<u64, StepError> {
        let value = value.map(|value| encrypt_record(&self.keyring, key, value)).transpose()?;
        let condition =
            revision.map_or(Condition::Absent, |revision| Condition::Revisions(vec![revision]));
        self.write_register(key, value, condition).await
    }

    async fn write_register(
        &self,
        key: &str,
        value: Option<Value>,
        condition: Condition,
    ) -> Result<u64, StepError> {
        let change =
            RegisterChange { key: key.to_owned(), value, condition, by: self.name.clone() };
        Ok(self.store.change(change).await?.seq)
    }
}

/// The sites that got certificates in the last week, and when, by the fingerprint of the names.
fn issued_by_names(
    sites: &BTreeMap<String, Result<SiteState, RecordError>>,
) -> BTreeMap<String, Vec<(String, Seconds)>> {
    let mut all: BTreeMap<String, Vec<(String, Seconds)>> = BTreeMap::new();
    for (name, site) in sites {
        for record in site.iter().flat_map(|site| &site.order.issued) {
            all.entry(record.names.clone()).or_default().push((name.clone(), record.at));
        }
    }
    all
}

/// Waits for the next site to finish, and returns the time of its next step. After a panic the site
/// waits for the next change, or an hour: an immediate retry could exhaust the CA's rate limits.
async fn join_next_site(tasks: &mut JoinSet<Seconds>) -> Option<Seconds> {
    let result = tasks.join_next().await?;
    Some(result.unwrap_or_else(|error| {
        tracing::error!(%error, "certificate renewal task failed");
        Seconds::MAX
    }))
}

/// The ID of the certificate that an order replaces, if the CA provides renewal information. `None`
/// after a failure, since sending the ID may have caused it.
fn replaced_certificate_id(site: &SiteState) -> Option<&str> {
    let id = site.current_certificate()?.renewal_id.as_deref()?;
    let window = site.order.window.as_ref().filter(|window| window.of == id);
    (site.order.failures == 0).then_some(window)?.map(|_| id)
}

fn parse_certificate(
    chain: String,
    key: PrivateKeyPem,
    directory: &str,
) -> Result<SiteCertificate, String> {
    if chain.len() > MAX_CHAIN_SIZE {
        return Err(format!("its chain is longer than {MAX_CHAIN_SIZE} bytes"));
    }
    let parsed = Certificate::from_pem(chain.as_bytes(), key.0.as_bytes());
    let parsed = parsed.map_err(|error| error.to_string())?;
    // Renewals follow the leaf: an earlier order may return the same intermediate again.
    let leaf = parse_info(parsed.chain()).map_err(|error| error.to_string())?;
    let id = parsed.chain().first().and_then(|first| CertificateIdentifier::try_from(first).ok());
    Ok(SiteCertificate {
        names: parsed.names.clone(),
        valid_from: leaf.not_before.as_secs(),
        expires: leaf.not_after.as_secs(),
        renewal_id: id.map(|id| id.to_string()),
        directory: Some(directory.to_owned()),
        chain,
        key,
    })
}
