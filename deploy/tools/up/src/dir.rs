//! The directory of a cluster: its lock, and the paths in it.
//!
//! ```text
//! up.lock         locked while an `up` runs; contains its PID
//! options.json    the options of the last run, written when the cluster was ready
//! token           the token with all scopes (*)
//! node-secret     the secret that edges share, for shields (*)
//! replica-secret  the secret that control replicas share (*)
//! encryption-key  encrypts site secrets; survives a fresh start, so backups stay usable (*)
//! console-key     the key of the console, new at each start (*)
//! console.html    redirects a browser to the console; written by `meridian open` (*)
//! up.sock         admin socket of the running `up`
//! cluster.json    addresses; exists only while all nodes are ready
//! prometheus.json the same for Prometheus
//! identity/       the cluster CA and the node certificates: see `meridian identity`
//! nodes/          NAME.toml, the configuration of each node
//! log/            NAME.log, the output of each node; NAME.log.1 is older
//! log/access/     NAME.log, the access log of each edge (*)
//! data/           NAME/, the data of each node; NAME/disk, the disk cache of an edge
//!
//! (*) readable only by its owner
//! ```
//!
//! # Invariants
//! - One `up` per directory: the system releases the lock when the process exits.
//! - Only files of an `up` are removed; a directory with other files is rejected.
//! - Nothing is removed before [`ClusterDir::create_dirs`].

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_config::atomic_file::{DEFAULT_MODE, write_atomically};
use meridian_config::hex;
use meridian_config::units::NodeName;
use meridian_control_tls::node_role::NodeRole;
use meridian_support::cluster;
use meridian_support::cluster::{NODES, locate_node_file};
use meridian_support::console_key;
use meridian_support::discovery::LOCK_FILE;
use meridian_support::node_certificates::{CertDir, IssueError};

use crate::error::UpError;
use crate::options::StartMode;
use crate::saved_options::SavedOptions;

const OPTIONS: &str = "options.json";
const SCRAPE_TARGETS: &str = "prometheus.json";
const TOKEN: &str = "token";
const NODE_SECRET: &str = "node-secret";
const REPLICA_SECRET: &str = "replica-secret";
const ENCRYPTION_KEY: &str = "encryption-key";
const IDENTITY: &str = "identity";
const LOG: &str = "log";
const ACCESS_LOG: &str = "log/access";
const DATA: &str = "data";

/// The disk cache, inside an edge's data directory.
const DISK: &str = "disk";

/// File in the data directory that records which site the edges' disk caches belong to.
const CACHE_ID_FILE: &str = "site-on-disk";

/// Validity of node certificates. They are reissued at each start, and must outlast any run.
const CERT_LIFETIME: Duration = Duration::from_hours(5 * 365 * 24);

/// Random bytes in a secret.
const TOKEN_BYTES: usize = 32;

/// The directory of a cluster, locked by this process.
#[derive(Debug)]
pub(crate) struct ClusterDir {
    path: PathBuf,
    /// The options of the last run whose data is kept, if there was one.
    last_options: Option<SavedOptions>,
    _lock: File,
}

impl ClusterDir {
    /// Creates and locks the directory `dir`. Fails if its data is incompatible with the options
    /// `requested`.
    pub(crate) fn open(
        dir: &Path,
        start: StartMode,
        requested: &SavedOptions,
    ) -> Result<Self, UpError> {
        fs::create_dir_all(dir)
            .map_err(|source| UpError::CreateDir { dir: dir.to_owned(), source })?;
        let path = dir.canonicalize().map_err(UpError::file("open", dir))?;
        check_cluster_dir(&path)?;
        let lock = lock_dir(&path)?;
        let mut dir = Self { path, last_options: None, _lock: lock };
        dir.remove_addresses()?;
        if start == StartMode::Continue {
            dir.last_options = dir.load_options()?;
        }
        match dir.last_options.as_ref().and_then(|saved| saved.required_flags(requested)) {
            Some(required) => {
                Err(UpError::ReplicaMismatch { data: dir.describe_data(), dir: dir.path, required })
            }
            None => Ok(dir),
        }
    }

    /// Creates the directories of the nodes, after clearing them for a fresh start. Call only once
    /// all startup checks have passed.
    pub(crate) fn create_dirs(&self, start: StartMode) -> Result<(), UpError> {
        if start == StartMode::Fresh {
            self.clear()?;
        }
        for (name, mode) in [(NODES, 0o700), (LOG, 0o755), (ACCESS_LOG, 0o700), (DATA, 0o700)] {
            let dir = self.path.join(name);
            fs::DirBuilder::new()
                .recursive(true)
                .mode(mode)
                .create(&dir)
                .map_err(UpError::file("create the directory", &dir))?;
        }
        // Edge configurations may contain keys, and earlier releases left them world-readable.
        let nodes = self.path.join(NODES);
        fs::set_permissions(&nodes, fs::Permissions::from_mode(0o700))
            .map_err(UpError::file("protect", nodes))?;
        self.remove_partial_ca()
    }

    /// Removes a CA that lacks its certificate or its key, as after an interrupted start. The
    /// leftover file would prevent creating a new CA, and all nodes get new certificates anyway.
    fn remove_partial_ca(&self) -> Result<(), UpError> {
        let (certificate, key) = self.cert_dir().ca_files();
        if certificate.exists() == key.exists() {
            return Ok(());
        }
        let leftover = if key.exists() { key } else { certificate };
        fs::remove_file(&leftover).map_err(UpError::file("remove", leftover))
    }

    /// The options of the last run whose data is kept, if there was one.
    pub(crate) fn last_options(&self) -> Option<&SavedOptions> {
        self.last_options.as_ref()
    }

    /// The absolute path of the directory.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The path of `cluster.json`.
    pub(crate) fn cluster_file(&self) -> PathBuf {
        self.path.join(cluster::FILE)
    }

    /// Writes the scrape targets for Prometheus.
    pub(crate) fn write_scrape_targets(&self, targets: &str) -> Result<(), UpError> {
        let file = self.path.join(SCRAPE_TARGETS);
        write_atomically(&file, targets.as_bytes(), DEFAULT_MODE)
            .map_err(UpError::file("write", file))
    }

    /// Removes the address files, because the nodes are about to stop.
    pub(crate) fn remove_addresses(&self) -> Result<(), UpError> {
        remove_file(self.cluster_file())?;
        remove_file(self.path.join(SCRAPE_TARGETS))
    }

    /// The configuration file of a node.
    pub(crate) fn node_file(&self, node: &NodeName) -> PathBuf {
        locate_node_file(&self.path, node)
    }

    /// The output of a detached `up`.
    pub(crate) fn own_log_file(&self) -> PathBuf {
        self.path.join(LOG).join("up.log")
    }

    /// The log file of a node.
    pub(crate) fn log_file(&self, node: &NodeName) -> PathBuf {
        self.path.join(LOG).join(format!("{node}.log"))
    }

    /// The access log of an edge.
    pub(crate) fn access_log_file(&self, edge: &NodeName) -> PathBuf {
        self.path.join(ACCESS_LOG).join(format!("{edge}.log"))
    }

    /// The data directory of a node.
    pub(crate) fn data_dir(&self, node: &NodeName) -> PathBuf {
        self.path.join(DATA).join(node.as_str())
    }

    /// The disk cache directory of an edge.
    pub(crate) fn disk_dir(&self, edge: &NodeName) -> PathBuf {
        self.data_dir(edge).join(DISK)
    }

    /// Where the nodes of earlier runs may have a disk cache.
    pub(crate) fn list_disk_dirs(&self) -> Result<Vec<PathBuf>, UpError> {
        let data = self.path.join(DATA);
        let nodes = fs::read_dir(&data).map_err(UpError::file("list", &data))?;
        nodes
            .map(|node| Ok(node.map_err(UpError::file("list", &data))?.path().join(DISK)))
            .collect()
    }

    pub(crate) fn cache_id_file(&self) -> PathBuf {
        self.path.join(DATA).join(CACHE_ID_FILE)
    }

    /// The directory of published releases.
    pub(crate) fn releases_dir(&self) -> PathBuf {
        self.path.join(DATA).join("origin-1/releases")
    }

    /// The path of the token.
    pub(crate) fn token_file(&self) -> PathBuf {
        self.path.join(TOKEN)
    }

    /// The path of the secret that edges share.
    pub(crate) fn node_secret_file(&self) -> PathBuf {
        self.path.join(NODE_SECRET)
    }

    /// The path of the secret that control replicas share.
    pub(crate) fn replica_secret_file(&self) -> PathBuf {
        self.path.join(REPLICA_SECRET)
    }

    /// The path of the key that encrypts the secrets of sites.
    pub(crate) fn encryption_key_file(&self) -> PathBuf {
        self.path.join(ENCRYPTION_KEY)
    }

    /// Creates the token and the secrets, unless they exist from an earlier run, and a new key for the console.
    pub(crate) fn ensure_secrets(&self) -> Result<(), UpError> {
        ensure_secret(self.token_file())?;
        ensure_secret(self.node_secret_file())?;
        ensure_secret(self.replica_secret_file())?;
        ensure_secret(self.encryption_key_file())?;
        write_secret(self.console_key_file(), &console_key::new_key())
    }

    /// The path of the key of the console.
    pub(crate) fn console_key_file(&self) -> PathBuf {
        console_key::key_file(&self.path)
    }

    /// The cluster CA and the node certificates.
    pub(crate) fn cert_dir(&self) -> CertDir {
        CertDir::new(self.path.join(IDENTITY))
    }

    /// Writes the configuration of a node, and a certificate for it.
    pub(crate) fn prepare_node(
        &self,
        node: &NodeName,
        role: NodeRole,
        config: &str,
    ) -> Result<(), UpError> {
        let certs = self.cert_dir();
        let authority = match certs.load_ca() {
            Err(IssueError::NoAuthority { .. }) => certs.create_ca(),
            opened => opened,
        }?;
        certs.issue_unsynced(&authority, node, role, CERT_LIFETIME)?;
        let file = self.node_file(node);
        fs::write(&file, config).map_err(UpError::file("write", file))
    }

    /// Saves `options` for comparison with the next run.
    pub(crate) fn save_options(&self, options: &SavedOptions) -> Result<(), UpError> {
        let file = self.path.join(OPTIONS);
        let text = serde_json::to_string_pretty(options).map_err(std::io::Error::from);
        text.and_then(|text| write_atomically(&file, text.as_bytes(), DEFAULT_MODE))
            .map_err(UpError::file("write", file))
    }

    /// Removes the files of earlier runs.
    fn clear(&self) -> Result<(), UpError> {
        for name in [IDENTITY, NODES, LOG, DATA] {
            remove_dir(&self.path.join(name))?;
        }
        let secrets =
            [TOKEN, NODE_SECRET, REPLICA_SECRET, OPTIONS].map(|name| self.path.join(name));
        let console_files = [self.console_key_file(), console_key::page_file(&self.path)];
        for file in secrets.into_iter().chain(console_files) {
            remove_file(file)?;
        }
        Ok(())
    }

    /// The options of the last run, if there was one.
    fn load_options(&self) -> Result<Option<SavedOptions>, UpError> {
        let file = self.path.join(OPTIONS);
        match fs::read_to_string(&file) {
            Ok(text) => match SavedOptions::parse(&text) {
                Ok(saved) => Ok(Some(saved)),
                Err(reason) => Err(UpError::SavedOptions { file, reason }),
            },
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(UpError::file("read", file)(error)),
        }
    }

    /// Describes the data that a fresh start deletes, for an error message.
    fn describe_data(&self) -> String {
        let manifests = fs::read_dir(self.releases_dir().join("manifests"));
        let releases = manifests.map_or(0, Iterator::count);
        match releases {
            0 => "the purges and the configuration".to_owned(),
            1 => "the purges, the configuration and a published release".to_owned(),
            many => format!("the purges, the configuration and {many} published releases"),
        }
    }
}

/// Removes a file, if it exists.
fn remove_file(file: PathBuf) -> Result<(), UpError> {
    match fs::remove_file(&file) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(UpError::file("remove", file)(error))
        }
        _ => Ok(()),
    }
}

/// Removes a directory recursively, if it exists.
pub(crate) fn remove_dir(dir: &Path) -> Result<(), UpError> {
    match fs::remove_dir_all(dir) {
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Err(UpError::file("remove", dir)(error))
        }
        _ => Ok(()),
    }
}

/// Creates a secret, unless it exists.
fn ensure_secret(file: PathBuf) -> Result<(), UpError> {
    match fs::metadata(&file) {
        Ok(meta) if meta.len() > 0 => {
            return fs::set_permissions(&file, fs::Permissions::from_mode(0o600))
                .map_err(UpError::file("protect", file));
        }
        Ok(_) => {} // empty: an earlier run crashed before writing it
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(source) => return Err(UpError::File { verb: "read", path: file, source }),
    }
    let bytes: [u8; TOKEN_BYTES] = rand::random();
    let secret = hex::encode(&bytes);
    write_secret(file, &secret)
}

/// Writes a secret that only its owner can read.
fn write_secret(file: PathBuf, secret: &str) -> Result<(), UpError> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&file)
        .and_then(|mut file| writeln!(file, "{secret}"))
        .map_err(UpError::file("write", file))
}

/// Rejects a non-empty directory that does not belong to a cluster.
fn check_cluster_dir(dir: &Path) -> Result<(), UpError> {
    if dir.join(LOCK_FILE).exists() {
        return Ok(());
    }
    let mut entries = fs::read_dir(dir).map_err(UpError::file("list", dir))?;
    if entries.next().is_some() {
        return Err(UpError::ForeignDir { dir: dir.to_owned() });
    }
    Ok(())
}

/// Locks the directory. The system releases the lock when this process exits.
fn lock_dir(dir: &Path) -> Result<File, UpError> {
    let file = dir.join(LOCK_FILE);
    let mut lock = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&file)
        .map_err(UpError::file("open", &file))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut pid = String::new();
            lock.read_to_string(&mut pid).map_err(UpError::file("read", &file))?;
            return Err(UpError::InUse { dir: dir.to_owned(), pid: pid.trim().to_owned() });
        }
        Err(TryLockError::Error(error)) => return Err(UpError::file("lock", file)(error)),
    }
    lock.set_len(0)
        .and_then(|()| writeln!(lock, "{}", std::process::id()))
        .map_err(UpError::file("write", file))?;
    Ok(lock)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use meridian_control_tls::node_role::NodeRole;

    use super::ClusterDir;
    use crate::args::parse_args;
    use crate::error::UpError;
    use crate::options::{Options, StartMode};
    use crate::saved_options::SavedOptions;

    fn remembered(words: &[&str]) -> SavedOptions {
        let words = ["meridian", "up"].iter().chain(words);
        let args = parse_args(words);
        Options::from_args(&args).unwrap().to_saved()
    }

    #[test]
    fn allows_one_up_per_folder_at_a_time() {
        let temp = tempfile::tempdir().unwrap();
        let (path, asked) = (temp.path().join("made"), remembered(&[]));
        let first = ClusterDir::open(&path, StartMode::Continue, &asked).unwrap();
        let error = ClusterDir::open(&path, StartMode::Fresh, &asked).unwrap_err();
        let own = std::process::id().to_string();
        assert!(matches!(&error, UpError::InUse { pid, .. } if *pid == own), "{error}");
        drop(first);
        assert!(ClusterDir::open(&path, StartMode::Continue, &asked).is_ok());
    }

    #[test]
    fn names_the_option_for_another_folder() {
        let temp = tempfile::NamedTempFile::new().unwrap();
        let below_a_file = temp.path().join(".meridian");
        let error =
            ClusterDir::open(&below_a_file, StartMode::Continue, &remembered(&[])).unwrap_err();
        assert!(error.to_string().contains("--dir"), "{error}");
    }

    #[test]
    fn takes_over_what_other_options_can_use() {
        let temp = tempfile::tempdir().unwrap();
        let open = |start, words: &[&str]| ClusterDir::open(temp.path(), start, &remembered(words));
        drop(open(StartMode::Continue, &["--replicas", "5"]).unwrap()); // never became ready
        let dir = open(StartMode::Continue, &[]).unwrap();
        assert!(dir.last_options().is_none());
        dir.create_dirs(StartMode::Continue).unwrap();
        dir.save_options(&remembered(&[])).unwrap();
        drop(dir);
        let site = temp.path().to_str().unwrap();
        for words in [&[site][..], &["--edges", "2", "--profile", "rfc"], &["--regions", "fra"]] {
            let dir = open(StartMode::Continue, words).unwrap();
            assert_eq!(dir.last_options(), Some(&remembered(&[])), "{words:?}");
        }
        let error = open(StartMode::Continue, &["--replicas", "1"]).unwrap_err();
        let text = error.to_string();
        assert!(error.is_usage() && text.contains("--replicas 3 --consistency cp"), "{text}");
        assert!(text.contains("deletes the purges and the configuration"), "{text}");
    }

    #[test]
    fn a_fresh_start_empties_nothing_before_it_begins() {
        let temp = tempfile::tempdir().unwrap();
        let open = |start| ClusterDir::open(temp.path(), start, &remembered(&[])).unwrap();
        let dir = open(StartMode::Continue);
        dir.create_dirs(StartMode::Continue).unwrap();
        let kept = dir.data_dir(&"control-1".parse().unwrap());
        fs::write(&kept, "purges").unwrap();
        drop(dir);
        let dir = open(StartMode::Fresh);
        assert!(kept.exists());
        dir.create_dirs(StartMode::Fresh).unwrap();
        assert!(!kept.exists());
    }

    #[test]
    fn names_unreadable_options_without_a_loss() {
        let temp = tempfile::tempdir().unwrap();
        drop(ClusterDir::open(temp.path(), StartMode::Continue, &remembered(&[])).unwrap());
        let file = temp.path().join("options.json");
        for (text, want) in [("", "options.json is empty"), ("{\"version\":2}", "has version 2")] {
            fs::write(&file, text).unwrap();
            let error = ClusterDir::open(temp.path(), StartMode::Continue, &remembered(&[]));
            let error = error.unwrap_err().to_string();
            assert!(error.contains(want) && !error.contains("--fresh"), "{error}");
        }
    }

    #[test]
    fn rejects_folders_with_foreign_files() {
        let temp = tempfile::tempdir().unwrap();
        let precious = temp.path().join("data");
        fs::write(&precious, "precious").unwrap();
        for start in [StartMode::Continue, StartMode::Fresh] {
            let error = ClusterDir::open(temp.path(), start, &remembered(&[])).unwrap_err();
            assert!(matches!(error, UpError::ForeignDir { .. }), "{error}");
        }
        assert_eq!(fs::read_to_string(precious).unwrap(), "precious");
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);
    }

    #[test]
    fn keeps_the_token_private_and_renews_it() {
        let temp = tempfile::tempdir().unwrap();
        let asked = remembered(&[]);
        let token = |start| {
            let dir = ClusterDir::open(temp.path(), start, &asked).unwrap();
            dir.create_dirs(start).unwrap();
            dir.ensure_secrets().unwrap();
            for file in [dir.token_file(), dir.node_secret_file(), dir.replica_secret_file()] {
                let mode = fs::metadata(file).unwrap().permissions().mode();
                assert_eq!(mode & 0o777, 0o600);
            }
            fs::read_to_string(dir.token_file()).unwrap()
        };
        let first = token(StartMode::Continue);
        assert_eq!(first.trim_end().len(), 64);
        assert_eq!(token(StartMode::Continue), first);
        assert_ne!(token(StartMode::Fresh), first);
    }

    #[test]
    fn replaces_an_authority_that_lacks_a_file() {
        let temp = tempfile::tempdir().unwrap();
        let start = || {
            let dir = ClusterDir::open(temp.path(), StartMode::Continue, &remembered(&[])).unwrap();
            dir.create_dirs(StartMode::Continue).unwrap();
            dir.prepare_node(&"fra-1".parse().unwrap(), NodeRole::Edge, "").unwrap();
            dir.cert_dir().ca_files()
        };
        let (certificate, key) = start();
        for lost in [certificate, key] {
            fs::remove_file(&lost).unwrap();
            start();
            assert!(lost.exists());
        }
    }

    #[test]
    fn removes_the_old_description_at_the_start() {
        let temp = tempfile::tempdir().unwrap();
        let asked = remembered(&[]);
        let dir = ClusterDir::open(temp.path(), StartMode::Continue, &asked).unwrap();
        fs::write(dir.cluster_file(), "{}").unwrap();
        drop(dir);
        let dir = ClusterDir::open(temp.path(), StartMode::Continue, &asked).unwrap();
        assert!(!dir.cluster_file().exists());
    }
}
