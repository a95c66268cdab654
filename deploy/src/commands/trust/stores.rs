//! The trust stores of this machine.
//!
//! The system store is a directory, plus a command that rebuilds the CA bundle from it. Chromium,
//! Chrome and Firefox have their own NSS databases, which `certutil` edits. On macOS, all but
//! Firefox use a keychain. Stores are detected by their files, so the same code runs on every
//! system.
//!
//! # Invariants
//! - Only entries with the name of a local CA are changed, and each CA has a unique name.
//! - All system directories and programs are below [`SearchRoots::root`].

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, io};

use meridian_report::text::quote_word;
use meridian_support::local_authority::LocalAuthority;
use rustix::fs::{Access, access};

/// The program that edits the NSS databases of browsers.
pub(super) const CERTUTIL: &str = "certutil";

/// Per distribution: the directory for locally added CAs, the file extension there, and the command
/// that rebuilds the bundle.
const SYSTEM_STORES: [(&str, &str, &[&str]); 3] = [
    // Debian, Ubuntu, Alpine. Without `--fresh`, links to removed files stay.
    ("usr/local/share/ca-certificates", "crt", &["update-ca-certificates", "--fresh"]),
    ("etc/pki/ca-trust/source/anchors", "pem", &["update-ca-trust", "extract"]), // Fedora and its relatives
    ("etc/ca-certificates/trust-source/anchors", "crt", &["trust", "extract-compat"]), // Arch
];

/// The NSS database of Chromium and Chrome, relative to the home directory. Every version uses it
/// if the directory exists.
const CHROMIUM_DIR: &str = ".pki/nssdb";

/// Their database otherwise, since version 146, relative to the XDG data directory.
const CHROMIUM_DATA_DIR: &str = "pki/nssdb";

/// The same two for the Snap package, relative to the home directory.
const SNAP_DIRS: [&str; 2] =
    ["snap/chromium/current/.pki/nssdb", "snap/chromium/current/.local/share/pki/nssdb"];

/// Directories with Firefox profiles.
const FIREFOX_DIRS: [&str; 5] = [
    "Library/Application Support/Firefox/Profiles",
    ".mozilla/firefox",
    ".config/mozilla/firefox",
    "snap/firefox/common/.mozilla/firefox",
    ".var/app/org.mozilla.firefox/.mozilla/firefox",
];

/// The keychain of a macOS account, relative to its home directory.
const KEYCHAIN: &str = "Library/Keychains/login.keychain-db";

/// The file that identifies a directory as an NSS database.
const NSS_DB_FILE: &str = "cert9.db";

/// Program directories that are not in the `PATH` of unprivileged accounts.
const SBIN_DIRS: [&str; 2] = ["/usr/sbin", "/sbin"];

/// The directories below which trust stores are searched.
#[derive(Debug)]
pub(super) struct SearchRoots {
    /// The system root: `/`, except in tests.
    pub(super) root: PathBuf,
    pub(super) home: PathBuf,
    /// The XDG data directory.
    pub(super) data: PathBuf,
}

/// The change to make in a trust store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Add,
    Remove,
}

/// A store in which programs look up trusted CAs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TrustStore {
    pub(super) dir: PathBuf,
    /// The programs that use it.
    pub(super) used_by: &'static str,
    kind: StoreKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum StoreKind {
    System { extension: &'static str, update: PathBuf, arguments: &'static [&'static str] },
    Nss { certutil: PathBuf },
    Keychain { security: PathBuf },
}

impl SearchRoots {
    /// All stores of this account and its system.
    pub(super) fn find_stores(&self) -> Vec<TrustStore> {
        let keychain = self.find_keychain();
        let has_keychain = keychain.is_some();
        let mut stores = Vec::from_iter(keychain.or_else(|| self.find_system_store()));
        let Some(certutil) = self.find_program(CERTUTIL) else { return stores };
        let database = |dir, used_by| {
            let kind = StoreKind::Nss { certutil: certutil.clone() };
            TrustStore { dir, used_by, kind }
        };
        let chromium = self.list_chromium_dirs().into_iter().filter(|_| !has_keychain);
        stores.extend(chromium.map(|path| database(path, "Chromium, Chrome")));
        let profiles =
            FIREFOX_DIRS.iter().flat_map(|parent| list_profiles(&self.home.join(parent)));
        stores.extend(profiles.map(|dir| database(dir, "Firefox")));
        stores
    }

    /// The databases of Chromium and Chrome. One is created only if there is none, because
    /// `CHROMIUM_DIR` would hide the user's certificates in `CHROMIUM_DATA_DIR`.
    fn list_chromium_dirs(&self) -> Vec<PathBuf> {
        let mut dirs = vec![self.home.join(CHROMIUM_DIR), self.data.join(CHROMIUM_DATA_DIR)];
        dirs.extend(SNAP_DIRS.map(|dir| self.home.join(dir)));
        dirs.retain(|dir| dir.is_dir());
        if dirs.is_empty() {
            dirs.push(self.home.join(CHROMIUM_DIR));
        }
        dirs
    }

    /// The account's keychain, on macOS.
    pub(super) fn find_keychain(&self) -> Option<TrustStore> {
        let dir = self.home.join(KEYCHAIN);
        let security = self.find_program("security").filter(|_| dir.exists())?;
        Some(TrustStore { dir, used_by: "Safari, Chrome", kind: StoreKind::Keychain { security } })
    }

    fn find_system_store(&self) -> Option<TrustStore> {
        SYSTEM_STORES.into_iter().find_map(|(dir, extension, command)| {
            let dir = self.root.join(dir);
            let (program, arguments) = command.split_first()?;
            let update = self.find_program(program).filter(|_| dir.is_dir())?;
            let used_by = "curl, Python and most programs";
            Some(TrustStore {
                dir,
                used_by,
                kind: StoreKind::System { extension, update, arguments },
            })
        })
    }

    /// Finds a program in `PATH` or `SBIN_DIRS`.
    pub(super) fn find_program(&self, name: &str) -> Option<PathBuf> {
        let path = env::var_os("PATH").unwrap_or_default();
        let dirs = env::split_paths(&path).chain(SBIN_DIRS.map(PathBuf::from));
        let candidates = dirs.filter_map(|dir| {
            let dir = dir.strip_prefix("/").ok()?; // skips relative `PATH` entries
            Some(self.root.join(dir).join(name))
        });
        candidates.into_iter().find(|program| program.is_file())
    }
}

/// The Firefox profiles in a directory, sorted by name.
fn list_profiles(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> =
        entries.map(|entry| entry.path()).filter(|path| path.join(NSS_DB_FILE).exists()).collect();
    found.sort();
    found
}

impl TrustStore {
    /// Whether the store contains this CA.
    pub(super) fn contains(&self, authority: &LocalAuthority) -> bool {
        match &self.kind {
            StoreKind::System { extension, .. } => self.entry_path(authority, extension).exists(),
            StoreKind::Keychain { security } => {
                let find = ["find-certificate", "-c", &authority.name];
                run_program(security, &self.append_keychain(&find)).is_ok()
            }
            StoreKind::Nss { certutil } => {
                let name = ["-L", "-n", &authority.name].map(OsStr::new);
                self.dir.join(NSS_DB_FILE).exists()
                    && run_program(certutil, &self.certutil_args(&name)).is_ok()
            }
        }
    }

    /// Adds or removes the CA. The error is a message for the user.
    pub(super) fn apply(&self, change: Change, authority: &LocalAuthority) -> Result<(), String> {
        match &self.kind {
            StoreKind::System { extension, update, arguments } => {
                let entry = self.entry_path(authority, extension);
                let changed = match change {
                    Change::Add => fs::copy(&authority.file, &entry).and_then(|_length| {
                        fs::set_permissions(&entry, Permissions::from_mode(0o644))
                    }),
                    Change::Remove => fs::remove_file(&entry),
                };
                changed.map_err(|error| format!("{}: {error}", entry.display()))?;
                let arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
                let result = run_program(update, &arguments);
                if result.is_err() {
                    // Roll back, so that the directory, which the next run checks, matches what
                    // programs trust.
                    match change {
                        Change::Remove => drop(fs::copy(&authority.file, &entry)),
                        Change::Add => {
                            fs::remove_file(&entry).ok();
                            run_program(update, &arguments).ok();
                        }
                    }
                }
                result
            }
            StoreKind::Keychain { security } => self.change_keychain(security, change, authority),
            StoreKind::Nss { certutil } => {
                let name = OsStr::new(&authority.name);
                let file = authority.file.as_os_str();
                let [a, n, i, t, trusted] = ["-A", "-n", "-i", "-t", "C,,"].map(OsStr::new);
                match change {
                    Change::Add => {
                        self.create_database(certutil)?;
                        run_program(
                            certutil,
                            &self.certutil_args(&[a, n, name, t, trusted, i, file]),
                        )
                    }
                    Change::Remove => {
                        run_program(certutil, &self.certutil_args(&[OsStr::new("-D"), n, name]))
                    }
                }
            }
        }
    }

    /// Adds the CA to the keychain, or removes it. macOS asks for the account's password in a
    /// dialog.
    fn change_keychain(
        &self,
        security: &Path,
        change: Change,
        authority: &LocalAuthority,
    ) -> Result<(), String> {
        let delete = self.append_keychain(&["delete-certificate", "-t", "-c", &authority.name]);
        if change == Change::Remove {
            return run_program(security, &delete);
        }
        let mut add = self.append_keychain(&["add-trusted-cert", "-p", "ssl", "-k"]);
        add.push(authority.file.clone().into());
        // A cancelled dialog leaves an untrusted certificate, which the next run would take as done.
        run_program(security, &add).inspect_err(|_| drop(run_program(security, &delete)))
    }

    fn append_keychain(&self, arguments: &[&str]) -> Vec<OsString> {
        arguments.iter().map(OsString::from).chain([self.dir.clone().into()]).collect()
    }

    /// The command with which root makes the change, if this account lacks the permission.
    pub(super) fn root_command(
        &self,
        change: Change,
        authority: &LocalAuthority,
    ) -> Option<String> {
        if access(&self.dir, Access::WRITE_OK).is_ok() {
            return None;
        }
        let StoreKind::System { extension, update, arguments } = &self.kind else { return None };
        let shell_quote = |path: &Path| quote_word(&path.to_string_lossy());
        let file = shell_quote(&authority.file);
        let entry = shell_quote(&self.entry_path(authority, extension));
        let first = match change {
            Change::Add => format!("sudo install -m 644 {file} {entry}"),
            Change::Remove => format!("sudo rm {entry}"),
        };
        let update = [&[&*shell_quote(update)][..], arguments].concat().join(" ");
        Some(format!("{first} && sudo {update}"))
    }

    /// The path of a CA's file in the system store.
    fn entry_path(&self, authority: &LocalAuthority, extension: &str) -> PathBuf {
        let name = authority.name.to_lowercase().replace(' ', "-");
        self.dir.join(format!("{name}.{extension}"))
    }

    /// Creates the database, as a browser does at its first start.
    fn create_database(&self, certutil: &Path) -> Result<(), String> {
        if self.dir.join(NSS_DB_FILE).exists() {
            return Ok(());
        }
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.dir);
        created.map_err(|error| format!("{}: {error}", self.dir.display()))?;
        run_program(certutil, &self.certutil_args(&["-N", "--empty-password"].map(OsStr::new)))
    }

    /// Arguments of `certutil` for this database.
    fn certutil_args(&self, arguments: &[&OsStr]) -> Vec<OsString> {
        let mut database = OsString::from("sql:");
        database.push(&self.dir);
        let all = arguments.iter().map(|&argument| argument.to_owned());
        all.chain([OsString::from("-d"), database]).collect()
    }
}

/// Runs a program without input. The error contains its standard error.
fn run_program(program: &Path, arguments: &[OsString]) -> Result<(), String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let message = match output {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => io::Error::to_string(&error),
    };
    Err(format!("{}: {message}", program.display()))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    use meridian_support::local_authority::LocalAuthority;

    use super::{Change, KEYCHAIN, SearchRoots, StoreKind, TrustStore, run_program};

    #[test]
    fn finds_the_stores_of_a_system() {
        let home = tempfile::tempdir().unwrap();
        let at = |path: &str| home.path().join(path);
        for folder in [
            "root/usr/sbin",
            "root/usr/bin",
            "root/usr/local/share/ca-certificates",
            ".mozilla/firefox/b.default",
            ".mozilla/firefox/a.default",
            ".mozilla/firefox/Crash Reports",
        ] {
            fs::create_dir_all(at(folder)).unwrap();
        }
        let places = SearchRoots { root: at("root"), home: at(""), data: at("data") };
        assert!(places.find_stores().is_empty(), "no program that would take it over");
        let files = ["root/usr/sbin/update-ca-certificates", "root/usr/bin/certutil"];
        let profiles = [".mozilla/firefox/b.default", ".mozilla/firefox/a.default"];
        for file in files.map(at).into_iter().chain(profiles.map(|at_| at(at_).join("cert9.db"))) {
            fs::write(file, "").unwrap();
        }
        let found = places.find_stores().into_iter().map(|store| store.dir);
        let want = [
            "root/usr/local/share/ca-certificates",
            ".pki/nssdb",
            ".mozilla/firefox/a.default",
            ".mozilla/firefox/b.default",
        ];
        assert_eq!(found.collect::<Vec<_>>(), want.map(at));
    }

    #[test]
    fn uses_the_keychain_on_macos() {
        let home = tempfile::tempdir().unwrap();
        let at = |path: &str| home.path().join(path);
        let firefox = "Library/Application Support/Firefox/Profiles/a.default";
        let mock = r#"#!/bin/sh
            case $1 in
                find-certificate) test -e "$4.added" ;;
                add-trusted-cert) touch "$5.added" && test "$6" != cancelled.pem ;;
                delete-certificate) rm "$5.added" ;;
            esac"#;
        for file in ["mock", "sbin/certutil", KEYCHAIN, &format!("{firefox}/cert9.db")].map(at) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, mock).unwrap();
        }
        // Copied by another process: a file that this one has written may still be busy.
        run_program(Path::new("install"), &[at("mock").into(), at("sbin/security").into()])
            .unwrap();
        let stores = SearchRoots { root: at(""), home: at(""), data: at("data") }.find_stores();
        let found = Vec::from_iter(stores.iter().map(|store| store.dir.clone()));
        assert_eq!(found, [KEYCHAIN, firefox].map(at));
        for (change, file, works, has) in [
            (Change::Add, "cancelled.pem", false, false),
            (Change::Add, "ca.pem", true, true),
            (Change::Remove, "ca.pem", true, false),
        ] {
            let authority = LocalAuthority { name: "Meridian 3f9a".to_owned(), file: file.into() };
            assert_eq!(stores[0].apply(change, &authority).is_ok(), works);
            assert_eq!(stores[0].contains(&authority), has, "{change:?} {file}");
        }
    }

    #[test]
    fn tells_accounts_without_root_what_to_do() {
        let authority = LocalAuthority {
            name: "Meridian localhost 3f9a".to_owned(),
            file: PathBuf::from("/home/a b/ca.pem"),
        };
        let update = PathBuf::from("/usr/sbin/update-ca-certificates");
        let kind = StoreKind::System { extension: "crt", update, arguments: &[] };
        let store = TrustStore { dir: PathBuf::from("/no/such"), used_by: "", kind };
        assert_eq!(
            store.root_command(Change::Add, &authority).unwrap(),
            "sudo install -m 644 '/home/a b/ca.pem' /no/such/meridian-localhost-3f9a.crt && \
             sudo /usr/sbin/update-ca-certificates"
        );
        let removes = store.root_command(Change::Remove, &authority).unwrap();
        assert!(
            removes.starts_with("sudo rm /no/such/meridian-localhost-3f9a.crt &&"),
            "{removes}"
        );
    }

    #[test]
    fn a_change_that_failed_is_made_by_the_next_run() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ca.pem");
        fs::write(&file, "").unwrap();
        let authority = LocalAuthority { name: "Meridian localhost 3f9a".to_owned(), file };
        let store = |update: &str| {
            let kind = StoreKind::System {
                extension: "crt",
                update: PathBuf::from(update),
                arguments: &[],
            };
            TrustStore { dir: dir.path().to_owned(), used_by: "", kind }
        };
        for (change, before) in [(Change::Add, false), (Change::Remove, true)] {
            store("false").apply(change, &authority).unwrap_err();
            assert_eq!(store("false").contains(&authority), before, "{change:?}");
            store("true").apply(change, &authority).unwrap();
            assert_eq!(store("true").contains(&authority), !before, "{change:?}");
        }
    }
}
