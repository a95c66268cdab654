//! The keys of this cluster in etcd, and the transactions on them.
//!
//! `PREFIX/head` holds the number of the last entry, `PREFIX/log/N` an entry, `PREFIX/base` the
//! name of the snapshot that replaces older entries, `PREFIX/snapshot/NAME/N` its chunks, and
//! `PREFIX/hearer` the observer of the edges.
//!
//! # Invariants
//! - The head grows by one in the transaction that writes its entry, and is never deleted. So a
//!   lagging replica cannot write old entries again.
//! - An entry has at most one position, however often it was tried: the next position is used only
//!   if this one holds other bytes.
//! - A write that may have happened is reported as unknown, never as failed.

use std::fmt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_client::{
    Client, Compare, CompareOp, ConnectOptions, DeleteOptions, Error, GetOptions, GetResponse,
    KeyValue, KvClient, PutOptions, SortOrder, SortTarget, Txn, TxnOp, TxnOpResponse, TxnResponse,
    WatchOptions, WatchStream,
};
use meridian_config::control::etcd::Etcd as Limits;
use meridian_control_node::sys;
use meridian_control_wire::secret::Secret;
use tokio::sync::OnceCell;

use crate::etcd::entry::{Observer, SnapshotRef};

/// Limit for the bytes of one read.
const PAGE_BYTES: usize = 16 << 20;

/// Delay before a request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// Why a request to etcd failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EtcdError {
    /// The request certainly had no effect.
    #[error("no effect in etcd: {0}")]
    NoEffect(String),
    /// The request may have had an effect.
    #[error("effect in etcd unknown: {0}")]
    Unknown(String),
    /// The request was too large, and had no effect.
    #[error("request too large for etcd")]
    TooLarge,
    /// The data in etcd is invalid, or belongs to another history.
    #[error("{0}")]
    Foreign(String),
}

/// A consistent read of the log.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) head: u64,
    pub(crate) base: Option<SnapshotRef>,
    /// Entries after the requested position: all, unless the page is full.
    pub(crate) entries: Vec<(u64, Bytes)>,
    /// The etcd revision of the read.
    pub(crate) revision: i64,
}

/// The result of an append.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AppendResult {
    /// The entry is at the intended position.
    Done,
    /// Another entry has that position.
    Conflict,
}

/// The result of an attempt to become the observer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ObserverClaim {
    /// The caller is the observer, since this revision.
    Won(i64),
    /// Another replica, or an earlier run of this one, is the observer, since this revision.
    HeldBy(Observer, i64),
}

/// The etcd client for the replicated log of one cluster.
pub(crate) struct Log {
    client: OnceCell<Client>,
    endpoints: Vec<String>,
    options: ConnectOptions,
    prefix: String,
    timeout: Duration,
    page_size: i64,
    max_message_size: usize,
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {:?}", self.prefix, self.endpoints) // without the password
    }
}

impl Log {
    pub(crate) fn new(limits: &Limits, user: Option<(String, Secret)>) -> Self {
        let timeout = limits.quorum_timeout.get();
        let mut options = ConnectOptions::new()
            // Without a leader, a member rejects requests immediately, and certainly without
            // effect.
            .with_require_leader(true)
            .with_connect_timeout(timeout)
            // Detects a connection that died silently.
            .with_keep_alive(Duration::from_secs(1), Duration::from_secs(1));
        if let Some((name, password)) = user {
            options = options.with_user(name, password.expose()).with_auto_token_refresh(true);
        }
        let size = limits.request_size.to_usize();
        Self {
            client: OnceCell::new(),
            endpoints: limits.endpoints.iter().map(|at| format!("http://{at}")).collect(),
            options,
            prefix: limits.prefix.clone(),
            timeout,
            page_size: i64::try_from((PAGE_BYTES / size).clamp(1, 256)).unwrap_or(1),
            max_message_size: 2 * PAGE_BYTES + 2 * size,
        }
    }

    async fn client(&self) -> Result<Client, EtcdError> {
        let connect = || Client::connect(&self.endpoints, Some(self.options.clone()));
        let client = self.client.get_or_try_init(connect).await;
        client.cloned().map_err(|error| EtcdError::NoEffect(error.to_string()))
    }

    async fn kv_client(&self) -> Result<KvClient, EtcdError> {
        Ok(self.client().await?.kv_client().max_decoding_message_size(self.max_message_size))
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.prefix)
    }

    fn entry_key(&self, index: u64) -> String {
        // Zero-padded, so that etcd's key order equals entry order.
        format!("{}/log/{index:020}", self.prefix)
    }

    /// Runs one transaction with a timeout, without retries.
    async fn run_txn(&self, txn: Txn, limit: Duration) -> Result<TxnResponse, EtcdError> {
        let request = async {
            self.kv_client().await?.txn(txn).await.map_err(|error| classify_error(&error))
        };
        match tokio::time::timeout(limit, request).await {
            Ok(result) => result,
            Err(_elapsed) => Err(EtcdError::Unknown(format!("no answer within {limit:?}"))),
        }
    }

    /// Runs a read-only transaction, on one member after the other until `deadline`.
    async fn read(&self, reads: Vec<TxnOp>, deadline: Instant) -> Result<TxnResponse, EtcdError> {
        loop {
            let left = deadline.saturating_duration_since(sys::now());
            // The etcd member may be partitioned, so half of the time is reserved for trying
            // another one.
            let limit = left.min((self.timeout / 2).max(RETRY_DELAY));
            match self.run_txn(Txn::new().and_then(reads.clone()), limit).await {
                Ok(response) => return Ok(response),
                Err(EtcdError::Unknown(why) | EtcdError::NoEffect(why)) => {
                    if deadline.saturating_duration_since(sys::now()) <= RETRY_DELAY {
                        return Err(EtcdError::NoEffect(why)); // a read has no effect
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(other) => return Err(other),
            }
        }
    }

    /// The number of the last entry, confirmed by a majority.
    pub(crate) async fn head(&self, deadline: Instant) -> Result<u64, EtcdError> {
        let response = self.read(vec![TxnOp::get(self.key("head"), None)], deadline).await?;
        parse_head(get_responses(&response).first())
    }

    /// Reads a page of entries after `after`, with the head and the current snapshot reference.
    pub(crate) async fn read_page(&self, after: u64, deadline: Instant) -> Result<Page, EtcdError> {
        let range = GetOptions::new()
            .with_range(self.entry_key(u64::MAX))
            .with_limit(self.page_size)
            .with_sort(SortTarget::Key, SortOrder::Ascend);
        let reads = vec![
            TxnOp::get(self.key("head"), None),
            TxnOp::get(self.key("base"), None),
            TxnOp::get(self.entry_key(after.saturating_add(1)), Some(range)),
        ];
        let response = self.read(reads, deadline).await?;
        let revision = response.header().map_or(0, etcd_client::ResponseHeader::revision);
        let results = get_responses(&response);
        let mut entries = Vec::new();
        for pair in results.get(2).into_iter().flat_map(GetResponse::kvs) {
            entries.push((self.index_of(pair)?, Bytes::copy_from_slice(pair.value())));
        }
        Ok(Page {
            head: parse_head(results.first())?,
            base: parse_base(results.get(1))?,
            entries,
            revision,
        })
    }

    /// The bytes of one entry, if it is still in the log.
    pub(crate) async fn read_entry(
        &self,
        index: u64,
        deadline: Instant,
    ) -> Result<Option<Bytes>, EtcdError> {
        let response = self.read(vec![TxnOp::get(self.entry_key(index), None)], deadline).await?;
        Ok(first_pair(get_responses(&response).first())
            .map(|pair| Bytes::copy_from_slice(pair.value())))
    }

    /// The number of an entry that was read or watched.
    pub(crate) fn index_of(&self, pair: &KeyValue) -> Result<u64, EtcdError> {
        let key = String::from_utf8_lossy(pair.key());
        let number = key.rsplit('/').next().and_then(|number| number.parse().ok());
        number.ok_or_else(|| EtcdError::Foreign(format!("{key} is not the key of an entry")))
    }

    /// Writes `bytes` as the entry `index`, directly after the last one.
    pub(crate) async fn append(
        &self,
        index: u64,
        bytes: &Bytes,
        deadline: Instant,
    ) -> Result<AppendResult, EtcdError> {
        let head = self.key("head");
        let entry = self.entry_key(index);
        let last = match index.checked_sub(1) {
            None | Some(0) => Compare::create_revision(head.as_str(), CompareOp::Equal, 0),
            Some(last) => Compare::value(head.as_str(), CompareOp::Equal, last.to_string()),
        };
        let txn = Txn::new()
            .when(vec![last])
            .and_then(vec![
                TxnOp::put(entry.as_str(), bytes.to_vec(), None),
                TxnOp::put(head, index.to_string(), None),
            ])
            .or_else(vec![TxnOp::get(entry, None)]);
        let mut uncertain = None;
        loop {
            let left = deadline.saturating_duration_since(sys::now());
            let limit = left.min((self.timeout / 2).max(RETRY_DELAY));
            let why = match self.run_txn(txn.clone(), limit).await {
                Ok(response) if response.succeeded() => return Ok(AppendResult::Done),
                Ok(response) => {
                    let results = get_responses(&response);
                    return match first_pair(results.first()) {
                        // An earlier attempt succeeded, but its response was lost.
                        Some(pair) if pair.value() == &bytes[..] => Ok(AppendResult::Done),
                        Some(_) => Ok(AppendResult::Conflict),
                        // A snapshot has replaced the entry, so its content is unknown.
                        None => match uncertain {
                            Some(why) => Err(EtcdError::Unknown(why)),
                            None => Ok(AppendResult::Conflict),
                        },
                    };
                }
                Err(EtcdError::Unknown(why)) => {
                    uncertain = Some(why.clone());
                    why
                }
                Err(EtcdError::NoEffect(why)) => why,
                Err(other) => return Err(other),
            };
            if deadline.saturating_duration_since(sys::now()) <= RETRY_DELAY {
                return Err(uncertain.map_or(EtcdError::NoEffect(why), EtcdError::Unknown));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Watches entries from `revision` on.
    pub(crate) async fn watch_entries(&self, revision: i64) -> Result<WatchStream, EtcdError> {
        let options = WatchOptions::new()
            .with_range(self.entry_key(u64::MAX))
            .with_start_revision(revision)
            .with_fragment();
        let watch = async {
            let client = self.client().await?.watch_client();
            let mut client = client.max_decoding_message_size(self.max_message_size);
            client
                .watch(self.entry_key(0), Some(options))
                .await
                .map_err(|error| classify_error(&error))
        };
        match tokio::time::timeout(self.timeout, watch).await {
            Ok(stream) => stream,
            Err(_elapsed) => Err(EtcdError::NoEffect("could not start a watch in time".to_owned())),
        }
    }

    /// Writes a chunk of a snapshot. Replicas read it only after [`Log::rebase`].
    pub(crate) async fn put_chunk(
        &self,
        base: &SnapshotRef,
        n: u32,
        chunk: &[u8],
    ) -> Result<(), EtcdError> {
        let put = TxnOp::put(self.chunk_key(&base.name, n), chunk, None);
        self.run_txn(Txn::new().and_then(vec![put]), self.timeout * 4).await.map(drop)
    }

    /// Reads a chunk of a snapshot; `None` if another snapshot has replaced it.
    pub(crate) async fn read_chunk(
        &self,
        base: &SnapshotRef,
        n: u32,
    ) -> Result<Option<Bytes>, EtcdError> {
        let deadline = sys::now() + self.timeout * 4;
        let read = vec![TxnOp::get(self.chunk_key(&base.name, n), None)];
        let response = self.read(read, deadline).await?;
        Ok(first_pair(get_responses(&response).first())
            .map(|pair| Bytes::copy_from_slice(pair.value())))
    }

    fn chunk_key(&self, name: &str, n: u32) -> String {
        format!("{}/snapshot/{name}/{n:08}", self.prefix)
    }

    /// Replaces the snapshot reference `old` with `new`, and deletes entries up to `upto`. Returns
    /// the etcd revision of that change, or `None`, without effect, if the reference is no longer
    /// `old`.
    pub(crate) async fn rebase(
        &self,
        old: Option<&SnapshotRef>,
        new: &SnapshotRef,
        upto: u64,
    ) -> Result<Option<i64>, EtcdError> {
        let base = self.key("base");
        let text = |base: &SnapshotRef| serde_json::to_vec(base).unwrap_or_default();
        let same = match old {
            None => Compare::create_revision(base.as_str(), CompareOp::Equal, 0),
            Some(old) => Compare::value(base.as_str(), CompareOp::Equal, text(old)),
        };
        let entries = DeleteOptions::new().with_range(self.entry_key(upto.saturating_add(1)));
        let older = DeleteOptions::new().with_range(self.key(&format!("snapshot/{}/", new.name)));
        let txn = Txn::new().when(vec![same]).and_then(vec![
            TxnOp::put(base, text(new), None),
            TxnOp::delete(self.entry_key(0), Some(entries)),
            TxnOp::delete(self.key("snapshot/"), Some(older)),
        ]);
        // No client waits for it, and deleting many keys takes time.
        let response = self.run_txn(txn, self.timeout * 10).await?;
        let revision = response.header().map(etcd_client::ResponseHeader::revision);
        Ok(revision.filter(|_| response.succeeded()))
    }

    /// Compacts etcd's revision history before `revision`: deleting a key alone frees no space.
    /// Watches that are up to date continue; others read the log.
    pub(crate) async fn compact(&self, revision: i64) -> Result<(), EtcdError> {
        let request = async {
            let compacted = self.kv_client().await?.compact(revision, None).await;
            compacted.map(drop).map_err(|error| classify_error(&error))
        };
        self.with_timeout(request).await
    }

    /// Grants a lease. Its TTL runs from the time of the request.
    pub(crate) async fn grant_lease(&self, seconds: i64) -> Result<(i64, Duration), EtcdError> {
        let request = async {
            let mut client = self.client().await?;
            let granted = client.lease_grant(seconds, None).await;
            granted.map_err(|error| classify_error(&error))
        };
        let granted = self.with_timeout(request).await?;
        let ttl = Duration::from_secs(u64::try_from(granted.ttl()).unwrap_or(0));
        Ok((granted.id(), ttl))
    }

    /// Renews a lease; `false` if it has expired.
    pub(crate) async fn renew_lease(&self, lease: i64) -> Result<bool, EtcdError> {
        let request = async {
            let mut client = self.client().await?;
            // Opening the stream renews the lease once; later responses are not needed.
            match client.lease_keep_alive(lease).await {
                Ok(_stream) => Ok(true),
                Err(Error::LeaseKeepAliveError(_)) => Ok(false),
                Err(error) => Err(classify_error(&error)),
            }
        };
        self.with_timeout(request).await
    }

    pub(crate) async fn revoke_lease(&self, lease: i64) -> Result<(), EtcdError> {
        let request = async {
            let revoked = self.client().await?.lease_revoke(lease).await;
            revoked.map(drop).map_err(|error| classify_error(&error))
        };
        self.with_timeout(request).await
    }

    async fn with_timeout<T>(
        &self,
        request: impl Future<Output = Result<T, EtcdError>>,
    ) -> Result<T, EtcdError> {
        match tokio::time::timeout(self.timeout, request).await {
            Ok(result) => result,
            Err(_elapsed) => {
                Err(EtcdError::Unknown(format!("no answer within {:?}", self.timeout)))
            }
        }
    }

    /// Makes `me` the observer while `lease` lasts, if there is none or the current one has the
    /// revision `replaces`.
    pub(crate) async fn claim_observer(
        &self,
        me: &Observer,
        lease: i64,
        replaces: Option<i64>,
    ) -> Result<ObserverClaim, EtcdError> {
        let key = self.key("hearer");
        let text = serde_json::to_vec(me).unwrap_or_default();
        let free = match replaces {
            None => Compare::create_revision(key.as_str(), CompareOp::Equal, 0),
            Some(revision) => Compare::mod_revision(key.as_str(), CompareOp::Equal, revision),
        };
        let options = PutOptions::new().with_lease(lease);
        let txn = Txn::new()
            .when(vec![free])
            .and_then(vec![TxnOp::put(key.as_str(), text, Some(options))])
            .or_else(vec![TxnOp::get(key, None)]);
        let response = self.run_txn(txn, self.timeout).await?;
        if response.succeeded() {
            let revision = response.header().map_or(0, etcd_client::ResponseHeader::revision);
            return Ok(ObserverClaim::Won(revision));
        }
        let gone = || EtcdError::NoEffect("the observer has just left".to_owned());
        let (other, revision) =
            parse_observer(get_responses(&response).first())?.ok_or_else(gone)?;
        Ok(if other == *me {
            ObserverClaim::Won(revision)
        } else {
            ObserverClaim::HeldBy(other, revision)
        })
    }

    /// The current observer.
    pub(crate) async fn observer(&self, deadline: Instant) -> Result<Option<Observer>, EtcdError> {
        let response = self.read(vec![TxnOp::get(self.key("hearer"), None)], deadline).await?;
        Ok(parse_observer(get_responses(&response).first())?.map(|(observer, _)| observer))
    }
}

/// The results of the reads in a transaction.
fn get_responses(response: &TxnResponse) -> Vec<GetResponse> {
    let found = response.op_responses().into_iter().filter_map(|one| match one {
        TxnOpResponse::Get(found) => Some(found),
        TxnOpResponse::Put(_) | TxnOpResponse::Delete(_) | TxnOpResponse::Txn(_) => None,
    });
    found.collect()
}

fn first_pair(found: Option<&GetResponse>) -> Option<&KeyValue> {
    found.and_then(|found| found.kvs().first())
}

fn parse_head(found: Option<&GetResponse>) -> Result<u64, EtcdError> {
    let Some(pair) = first_pair(found) else { return Ok(0) };
    let index = pair.value_str().ok().and_then(|text| text.parse().ok());
    index.ok_or_else(|| EtcdError::Foreign("the head in etcd is not a number".to_owned()))
}

fn parse_base(found: Option<&GetResponse>) -> Result<Option<SnapshotRef>, EtcdError> {
    let Some(pair) = first_pair(found) else { return Ok(None) };
    let base = serde_json::from_slice(pair.value());
    base.map(Some).map_err(|why| EtcdError::Foreign(format!("the base in etcd: {why}")))
}

fn parse_observer(found: Option<&GetResponse>) -> Result<Option<(Observer, i64)>, EtcdError> {
    let Some(pair) = first_pair(found) else { return Ok(None) };
    let observer = serde_json::from_slice(pair.value());
    let observer =
        observer.map_err(|why| EtcdError::Foreign(format!("the observer in etcd: {why}")))?;
    Ok(Some((observer, pair.mod_revision())))
}

/// Whether etcd reports this error only before it proposes anything, or after undoing it. That is
/// not true of "database space exceeded": etcd applies the write that crosses its quota.
fn proves_no_effect(message: &str) -> bool {
    const NO_EFFECT_ERRORS: [&str; 6] = [
        "etcdserver: no leader",
        "etcdserver: too many requests",
        "etcdserver: permission denied",
        "etcdserver: invalid auth token",
        "etcdserver: user name is empty",
        "etcdserver: requested lease not found",
    ];
    NO_EFFECT_ERRORS.iter().any(|certain| message.contains(certain))
}

/// Classifies an error by whether the request may have had an effect.
fn classify_error(error: &Error) -> EtcdError {
    match error {
        Error::GRpcStatus(status) => {
            let message = status.message();
            if message.contains("request is too large") || message.contains("larger than max") {
                return EtcdError::TooLarge;
            }
            if proves_no_effect(message) {
                return EtcdError::NoEffect(message.to_owned());
            }
            EtcdError::Unknown(status.to_string())
        }
        Error::InvalidArgs(_) | Error::InvalidUri(_) | Error::InvalidMetadataValue(_) => {
            EtcdError::NoEffect(error.to_string())
        }
        _ => EtcdError::Unknown(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::proves_no_effect;

    #[test]
    fn a_write_beyond_the_quota_may_have_happened() {
        assert!(!proves_no_effect("etcdserver: mvcc: database space exceeded"));
        assert!(!proves_no_effect("etcdserver: request timed out"));
        assert!(proves_no_effect("etcdserver: no leader"));
    }
}
