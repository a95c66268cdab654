//! The folder of a cluster: its lock, and the paths in it.
//!
//! ```text
//! up.lock        locked while an `up` runs; contains its process id
//! options.json   the options of the last run, written when the cluster was ready
//! token          the token with all scopes, readable only by its owner
//! node-secret    the secret that edges share, with a shield; likewise
//! replica-secret the secret that control replicas share; likewise
//! encryption-key encrypts the secrets of sites; likewise. A fresh start keeps it, so that backups stay usable
//! console-key    the key of the console, new at each start; likewise
//! console.html   leads a browser to the console, with the key; written by `meridian open`; likewise
//! up.sock        receives orders for the running `up`
//! cluster.json   addresses; exists only while all nodes are ready
//! prometheus.json the same for Prometheus
//! identity/      the authority of the nodes, and their certificates: see `meridian identity`
//! nodes/         NAME.toml, the configuration of each node
//! log/           NAME.log, the output of each node; NAME.log.1 is older
//! data/          NAME/, the data of each node; NAME/disk, the stored responses of an edge
//! ```
//!
//! # Invariants
//! - One `up` per folder: the system releases the lock when the process ends.
//! - Only files of an `up` are removed; a folder with other files is rejected.
//! - Nothing is removed before [`ClusterDir::begin`].

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_config::atomic_file::{DEFAULT_MODE, write_atomically};
use meridian_config::hex;
use meridian_config::units::NodeName;
use meridian_control_tls::node_role::NodeRole;

use crate::cluster;
use crate::console;
use crate::identity::node_certificates::{Folder, IssueError};
use crate::running::LOCK;
use crate::up::error::UpError;
use crate::up::options::Start;
use crate::up::remembered::Remembered;

const OPTIONS: &str = "options.json";
const SCRAPE_TARGETS: &str = "prometheus.json";
const TOKEN: &str = "token";
const NODE_SECRET: &str = "node-secret";
const REPLICA_SECRET: &str = "replica-secret";
const ENCRYPTION_KEY: &str = "encryption-key";
const IDENTITY: &str = "identity";
const NODES: &str = "nodes";
const LOG: &str = "log";
const DATA: &str = "data";

/// In the data of an edge.
const DISK: &str = "disk";

/// Says of which site the responses on the disks of edges are; next to the data of the nodes.
const SITE_ON_DISK: &str = "site-on-disk";

/// How long the certificates of nodes count. They are new at each start, and have to outlast each run.
const CERTIFIED_FOR: Duration = Duration::from_secs(5 * 365 * 86_400);

/// Random bytes in a secret.
const TOKEN_BYTES: usize = 32;

/// The folder of a cluster, locked by this process.
#[derive(Debug)]
pub(crate) struct ClusterDir {
    path: PathBuf,
    /// The options of the last run whose data is kept, if there was one.
    before: Option<Remembered>,
    _lock: File,
}

impl ClusterDir {
    /// Locks the folder `dir` for a cluster with the options `asked`, if it can use the data there.
    /// Creates the folder if necessary.
    pub(crate) fn open(dir: &Path, start: Start, asked: &Remembered) -> Result<Self, UpError> {
        fs::create_dir_all(dir)
            .map_err(|source| UpError::NoFolder { dir: dir.to_owned(), source })?;
        let path = dir.canonicalize().map_err(UpError::file("open", dir))?;
        refuse_foreign(&path)?;
        let lock = lock(&path)?;
        let mut dir = Self { path, before: None, _lock: lock };
        dir.remove_addresses()?;
        if start == Start::Continue {
            dir.before = dir.remembered()?;
        }
        match dir.before.as_ref().and_then(|before| before.binding(asked)) {
            Some(same) => Err(UpError::OtherReplicas { holds: dir.holds(), dir: dir.path, same }),
            None => Ok(dir),
        }
    }

    /// Prepares the folders of the nodes, and empties them for a fresh start. Called when nothing
    /// can refuse the start any more.
    pub(crate) fn begin(&self, start: Start) -> Result<(), UpError> {
        if start == Start::Fresh {
            self.empty()?;
        }
        for (name, mode) in [(NODES, 0o700), (LOG, 0o755), (DATA, 0o700)] {
            let folder = self.path.join(name);
            fs::DirBuilder::new()
                .recursive(true)
                .mode(mode)
                .create(&folder)
                .map_err(UpError::file("create the folder", &folder))?;
        }
        // The files of edges may hold keys, and earlier releases let everyone read them.
        let nodes = self.path.join(NODES);
        fs::set_permissions(&nodes, fs::Permissions::from_mode(0o700))
            .map_err(UpError::file("protect", nodes))?;
        self.drop_half_authority()
    }

    /// Removes an authority of which one file is missing, as after a start that was cut off. No new one could be
    /// made next to it, and all nodes get new certificates anyway.
    fn drop_half_authority(&self) -> Result<(), UpError> {
        let (certificate, key) = self.identities().authority();
        if certificate.exists() == key.exists() {
            return Ok(());
        }
        let half = if key.exists() { key } else { certificate };
        fs::remove_file(&half).map_err(UpError::file("remove", half))
    }

    /// The options of the last run whose data is kept, if there was one.
    pub(crate) fn before(&self) -> Option<&Remembered> {
        self.before.as_ref()
    }

    /// The folder itself, as an absolute path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The path of the addresses.
    pub(crate) fn cluster_file(&self) -> PathBuf {
        self.path.join(cluster::FILE)
    }

    /// Writes where Prometheus finds the nodes.
    pub(crate) fn write_scrape_targets(&self, targets: &str) -> Result<(), UpError> {
        let file = self.path.join(SCRAPE_TARGETS);
        write_atomically(&file, targets.as_bytes(), DEFAULT_MODE)
            .map_err(UpError::file("write", file))
    }

    /// Removes the addresses of the nodes, which are about to end.
    pub(crate) fn remove_addresses(&self) -> Result<(), UpError> {
        remove_file(self.cluster_file())?;
        remove_file(self.path.join(SCRAPE_TARGETS))
    }

    /// The configuration file of a node.
    pub(crate) fn node_file(&self, node: &NodeName) -> PathBuf {
        self.path.join(NODES).join(format!("{node}.toml"))
    }

    /// The log file of a node.
    pub(crate) fn log_file(&self, node: &NodeName) -> PathBuf {
        self.path.join(LOG).join(format!("{node}.log"))
    }

    /// The data folder of a node.
    pub(crate) fn data(&self, node: &NodeName) -> PathBuf {
        self.path.join(DATA).join(node.as_str())
    }

    /// The folder for stored responses of an edge.
    pub(crate) fn disk(&self, edge: &NodeName) -> PathBuf {
        self.data(edge).join(DISK)
    }

    /// Keeps the disks of `edges` if they hold responses of `site`, and else empties them: those of
    /// another site would have the same keys. `None`: edges run without disks, and what they invalidate
    /// meanwhile would be back later. The disks of other edges go: they only take room.
    pub(crate) fn keep_disks(
        &self,
        site: Option<&str>,
        edges: &[&NodeName],
    ) -> Result<(), UpError> {
        let (data, file) = (self.path.join(DATA), self.path.join(DATA).join(SITE_ON_DISK));
        let known = fs::read_to_string(&file).ok();
        let is_same = site.is_some() && known.as_deref() == site;
        for node in fs::read_dir(&data).map_err(UpError::file("list", &data))? {
            let node = node.map_err(UpError::file("list", &data))?;
            let disk = node.path().join(DISK);
            if !is_same {
                remove_folder(&disk)?;
            } else if !edges.iter().any(|edge| node.file_name() == edge.as_str()) {
                remove_folder(&disk).ok(); // while an edge of a killed `up` still ends: the next start does it
            }
        }
        if is_same {
            return Ok(());
        }
        // Empty without a site: the next run with disks then starts with empty ones.
        fs::write(&file, site.unwrap_or_default()).map_err(UpError::file("write", file))
    }

    /// The folder of published releases.
    pub(crate) fn releases(&self) -> PathBuf {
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
        write_secret(self.console_key_file(), &console::new_key())
    }

    /// The path of the key of the console.
    pub(crate) fn console_key_file(&self) -> PathBuf {
        console::key_file(&self.path)
    }

    /// The certificates by which the nodes know each other.
    pub(crate) fn identities(&self) -> Folder {
        Folder::new(self.path.join(IDENTITY))
    }

    /// Writes the configuration of a node, and a certificate for it.
    pub(crate) fn prepare(
        &self,
        node: &NodeName,
        role: NodeRole,
        config: &str,
    ) -> Result<(), UpError> {
        let identities = self.identities();
        let authority = match identities.open() {
            Err(IssueError::NoAuthority { .. }) => identities.create(),
            opened => opened,
        }?;
        identities.issue_for_run(&authority, node, role, CERTIFIED_FOR)?;
        let file = self.node_file(node);
        fs::write(&file, config).map_err(UpError::file("write", file))
    }

    /// Stores `options`, which must not change from now on.
    pub(crate) fn remember(&self, options: &Remembered) -> Result<(), UpError> {
        let file = self.path.join(OPTIONS);
        let text = serde_json::to_string_pretty(options).map_err(std::io::Error::from);
        text.and_then(|text| write_atomically(&file, text.as_bytes(), DEFAULT_MODE))
            .map_err(UpError::file("write", file))
    }

    /// Removes the files of earlier runs.
    fn empty(&self) -> Result<(), UpError> {
        for name in [IDENTITY, NODES, LOG, DATA] {
            remove_folder(&self.path.join(name))?;
        }
        let secrets =
            [TOKEN, NODE_SECRET, REPLICA_SECRET, OPTIONS].map(|name| self.path.join(name));
        let of_console = [self.console_key_file(), console::page_file(&self.path)];
        for file in secrets.into_iter().chain(of_console) {
            remove_file(file)?;
        }
        Ok(())
    }

    /// The options of the last run, if there was one.
    fn remembered(&self) -> Result<Option<Remembered>, UpError> {
        let file = self.path.join(OPTIONS);
        match fs::read_to_string(&file) {
            Ok(text) => match Remembered::read(&text) {
                Ok(before) => Ok(Some(before)),
                Err(what) => Err(UpError::Options { file, what }),
            },
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(UpError::file("read", file)(error)),
        }
    }

    /// What a fresh start deletes.
    fn holds(&self) -> String {
        let manifests = fs::read_dir(self.releases().join("manifests"));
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

/// Removes a folder with everything in it, if it exists.
fn remove_folder(folder: &Path) -> Result<(), UpError> {
    match fs::remove_dir_all(folder) {
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Err(UpError::file("remove", folder)(error))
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

/// Rejects a folder with files that is not the folder of a cluster.
fn refuse_foreign(dir: &Path) -> Result<(), UpError> {
    if dir.join(LOCK).exists() {
        return Ok(());
    }
    let mut entries = fs::read_dir(dir).map_err(UpError::file("list", dir))?;
    if entries.next().is_some() {
        return Err(UpError::ForeignFolder { dir: dir.to_owned() });
    }
    Ok(())
}

/// Locks the folder. The system releases the lock when this process ends.
fn lock(dir: &Path) -> Result<File, UpError> {
    let file = dir.join(LOCK);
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

    use clap::Parser;
    use meridian_control_tls::node_role::NodeRole;

    use super::ClusterDir;
    use crate::cli::{Cli, Command};
    use crate::up::error::UpError;
    use crate::up::options::{Options, Start};
    use crate::up::remembered::Remembered;

    fn remembered(words: &[&str]) -> Remembered {
        let words = ["meridian", "up"].iter().chain(words);
        let Command::Up(args) = Cli::try_parse_from(words).unwrap().command else { panic!() };
        Options::of(&args).unwrap().remembered()
    }

    #[test]
    fn allows_one_up_per_folder_at_a_time() {
        let temp = tempfile::tempdir().unwrap();
        let (path, asked) = (temp.path().join("made"), remembered(&[]));
        let first = ClusterDir::open(&path, Start::Continue, &asked).unwrap();
        let error = ClusterDir::open(&path, Start::Fresh, &asked).unwrap_err();
        let own = std::process::id().to_string();
        assert!(matches!(&error, UpError::InUse { pid, .. } if *pid == own), "{error}");
        drop(first);
        assert!(ClusterDir::open(&path, Start::Continue, &asked).is_ok());
    }

    #[test]
    fn names_the_option_for_another_folder() {
        let temp = tempfile::NamedTempFile::new().unwrap();
        let below_a_file = temp.path().join(".meridian");
        let error = ClusterDir::open(&below_a_file, Start::Continue, &remembered(&[])).unwrap_err();
        assert!(error.to_string().contains("--dir"), "{error}");
    }

    #[test]
    fn takes_over_what_other_options_can_use() {
        let temp = tempfile::tempdir().unwrap();
        let open = |start, words: &[&str]| ClusterDir::open(temp.path(), start, &remembered(words));
        drop(open(Start::Continue, &["--replicas", "5"]).unwrap()); // never became ready
        let dir = open(Start::Continue, &[]).unwrap();
        assert!(dir.before().is_none());
        dir.begin(Start::Continue).unwrap();
        dir.remember(&remembered(&[])).unwrap();
        drop(dir);
        let site = temp.path().to_str().unwrap();
        for words in [&[site][..], &["--edges", "2", "--profile", "rfc"], &["--regions", "fra"]] {
            let dir = open(Start::Continue, words).unwrap();
            assert_eq!(dir.before(), Some(&remembered(&[])), "{words:?}");
        }
        let error = open(Start::Continue, &["--replicas", "1"]).unwrap_err();
        let text = error.to_string();
        assert!(error.is_usage() && text.contains("--replicas 3 --consistency cp"), "{text}");
        assert!(text.contains("deletes the purges and the configuration"), "{text}");
    }

    #[test]
    fn a_fresh_start_empties_nothing_before_it_begins() {
        let temp = tempfile::tempdir().unwrap();
        let open = |start| ClusterDir::open(temp.path(), start, &remembered(&[])).unwrap();
        let dir = open(Start::Continue);
        dir.begin(Start::Continue).unwrap();
        let kept = dir.data(&"control-1".parse().unwrap());
        fs::write(&kept, "purges").unwrap();
        drop(dir);
        let dir = open(Start::Fresh);
        assert!(kept.exists());
        dir.begin(Start::Fresh).unwrap();
        assert!(!kept.exists());
    }

    #[test]
    fn disks_are_kept_for_the_same_site_alone() {
        let temp = tempfile::tempdir().unwrap();
        let dir = ClusterDir::open(temp.path(), Start::Continue, &remembered(&[])).unwrap();
        dir.begin(Start::Continue).unwrap();
        let edge = "fra-1".parse().unwrap();
        let stored = dir.disk(&edge).join("1.segment");
        let other = dir.data(&edge).join("sites.json");
        // The sites of three runs in turn, and whether the last one finds what was stored.
        let rows = [
            ([Some("a"), Some("a"), Some("a")], true),
            ([Some("a"), Some("b"), Some("b")], false),
            ([Some("a"), Some("b"), Some("a")], false),
            ([Some("a"), None, Some("a")], false),
        ];
        for (sites, is_kept) in rows {
            for (at, site) in sites.into_iter().enumerate() {
                dir.keep_disks(site, &[&edge]).unwrap();
                if at == 0 {
                    fs::create_dir_all(dir.disk(&edge)).unwrap();
                    fs::write(&stored, "a response").unwrap();
                    fs::write(&other, "[]").unwrap();
                }
            }
            assert_eq!((stored.exists(), other.exists()), (is_kept, true), "{sites:?}");
        }
    }

    #[test]
    fn disks_of_edges_that_are_not_used_any_more_go() {
        let temp = tempfile::tempdir().unwrap();
        let dir = ClusterDir::open(temp.path(), Start::Continue, &remembered(&[])).unwrap();
        dir.begin(Start::Continue).unwrap();
        dir.keep_disks(Some("a"), &[]).unwrap();
        let (used, unused) = ("fra-1".parse().unwrap(), "iad-1".parse().unwrap());
        let other = dir.data(&unused).join("sites.json");
        for edge in [&used, &unused] {
            fs::create_dir_all(dir.disk(edge)).unwrap();
        }
        fs::write(&other, "[]").unwrap();
        dir.keep_disks(Some("a"), &[&used]).unwrap();
        assert!(dir.disk(&used).exists() && !dir.disk(&unused).exists() && other.exists());
    }

    #[test]
    fn names_unreadable_options_without_a_loss() {
        let temp = tempfile::tempdir().unwrap();
        drop(ClusterDir::open(temp.path(), Start::Continue, &remembered(&[])).unwrap());
        let file = temp.path().join("options.json");
        for (text, want) in [("", "options.json is empty"), ("{\"version\":2}", "has version 2")] {
            fs::write(&file, text).unwrap();
            let error = ClusterDir::open(temp.path(), Start::Continue, &remembered(&[]));
            let error = error.unwrap_err().to_string();
            assert!(error.contains(want) && !error.contains("--fresh"), "{error}");
        }
    }

    #[test]
    fn rejects_folders_with_foreign_files() {
        let temp = tempfile::tempdir().unwrap();
        let precious = temp.path().join("data");
        fs::write(&precious, "precious").unwrap();
        for start in [Start::Continue, Start::Fresh] {
            let error = ClusterDir::open(temp.path(), start, &remembered(&[])).unwrap_err();
            assert!(matches!(error, UpError::ForeignFolder { .. }), "{error}");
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
            dir.begin(start).unwrap();
            dir.ensure_secrets().unwrap();
            for file in [dir.token_file(), dir.node_secret_file(), dir.replica_secret_file()] {
                let mode = fs::metadata(file).unwrap().permissions().mode();
                assert_eq!(mode & 0o777, 0o600);
            }
            fs::read_to_string(dir.token_file()).unwrap()
        };
        let first = token(Start::Continue);
        assert_eq!(first.trim_end().len(), 64);
        assert_eq!(token(Start::Continue), first);
        assert_ne!(token(Start::Fresh), first);
    }

    #[test]
    fn replaces_an_authority_that_lacks_a_file() {
        let temp = tempfile::tempdir().unwrap();
        let start = || {
            let dir = ClusterDir::open(temp.path(), Start::Continue, &remembered(&[])).unwrap();
            dir.begin(Start::Continue).unwrap();
            dir.prepare(&"fra-1".parse().unwrap(), NodeRole::Edge, "").unwrap();
            dir.identities().authority()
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
        let dir = ClusterDir::open(temp.path(), Start::Continue, &asked).unwrap();
        fs::write(dir.cluster_file(), "{}").unwrap();
        drop(dir);
        let dir = ClusterDir::open(temp.path(), Start::Continue, &asked).unwrap();
        assert!(!dir.cluster_file().exists());
    }
}
