//! The stores in which programs of this machine look up authorities.
//!
//! The system's is a folder, and a command that takes over what is in it. Chromium, Chrome and Firefox have databases
//! of their own, which `certutil` changes. macOS has a keychain for all but Firefox. Stores are found by their files,
//! so the same code runs on every system.
//!
//! # Invariants
//! - Only entries with the name of an authority are changed, and each has a name of its own.
//! - All folders and programs of the system are below [`Places::root`].

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::{Access, access};

use crate::local_authority::LocalAuthority;

/// The program that changes the databases of browsers.
pub(super) const CERTUTIL: &str = "certutil";

/// The systems' folders for authorities of their administrators, the ending of file names there, and the command that
/// takes them over.
const SYSTEMS: [(&str, &str, &[&str]); 3] = [
    // Debian, Ubuntu, Alpine. Without `--fresh`, links to removed files stay.
    ("usr/local/share/ca-certificates", "crt", &["update-ca-certificates", "--fresh"]),
    ("etc/pki/ca-trust/source/anchors", "pem", &["update-ca-trust", "extract"]), // Fedora and its relatives
    ("etc/ca-certificates/trust-source/anchors", "crt", &["trust", "extract-compat"]), // Arch
];

/// Databases of Chromium and Chrome, in the home folder. The first is made if it is missing.
const CHROMIUM: [&str; 2] = [".pki/nssdb", "snap/chromium/current/.pki/nssdb"];

/// Folders with the profiles of Firefox.
const FIREFOX: [&str; 5] = [
    "Library/Application Support/Firefox/Profiles",
    ".mozilla/firefox",
    ".config/mozilla/firefox",
    "snap/firefox/common/.mozilla/firefox",
    ".var/app/org.mozilla.firefox/.mozilla/firefox",
];

/// The keychain of a macOS account, in its home folder.
const KEYCHAIN: &str = "Library/Keychains/login.keychain-db";

/// The file that makes a folder a database.
const DATABASE: &str = "cert9.db";

/// Folders of programs that accounts without root do not have in `PATH`.
const ADMINISTRATION: [&str; 2] = ["/usr/sbin", "/sbin"];

/// Where stores are looked for.
#[derive(Debug)]
pub(super) struct Places {
    /// The folder of the system: `/`, except in tests.
    pub(super) root: PathBuf,
    pub(super) home: PathBuf,
}

/// What happens to an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Add,
    Remove,
}

/// A place in which programs look up authorities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Store {
    pub(super) folder: PathBuf,
    /// The programs that use it.
    pub(super) readers: &'static str,
    kind: Kind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Kind {
    System { ending: &'static str, update: PathBuf, arguments: &'static [&'static str] },
    Database { certutil: PathBuf },
    Keychain { security: PathBuf },
}

impl Places {
    /// All stores of this account and its system.
    pub(super) fn stores(&self) -> Vec<Store> {
        let keychain = self.find_keychain();
        let has_keychain = keychain.is_some();
        let mut stores = Vec::from_iter(keychain.or_else(|| self.system()));
        let Some(certutil) = self.program(CERTUTIL) else { return stores };
        let database = |folder, readers| {
            let kind = Kind::Database { certutil: certutil.clone() };
            Store { folder, readers, kind }
        };
        let [own, others @ ..] = CHROMIUM.map(|folder| self.home.join(folder));
        let others = others.into_iter().filter(|folder| folder.join(DATABASE).exists());
        let chromium = [own].into_iter().chain(others).filter(|_| !has_keychain);
        stores.extend(chromium.map(|at| database(at, "Chromium, Chrome")));
        let profiles = FIREFOX.iter().flat_map(|parent| profiles(&self.home.join(parent)));
        stores.extend(profiles.map(|folder| database(folder, "Firefox")));
        stores
    }

    /// The account's keychain, on macOS.
    pub(super) fn find_keychain(&self) -> Option<Store> {
        let folder = self.home.join(KEYCHAIN);
        let security = self.program("security").filter(|_| folder.exists())?;
        Some(Store { folder, readers: "Safari, Chrome", kind: Kind::Keychain { security } })
    }

    fn system(&self) -> Option<Store> {
        SYSTEMS.into_iter().find_map(|(folder, ending, command)| {
            let folder = self.root.join(folder);
            let (program, arguments) = command.split_first()?;
            let update = self.program(program).filter(|_| folder.is_dir())?;
            let readers = "curl, Python and most programs";
            Some(Store { folder, readers, kind: Kind::System { ending, update, arguments } })
        })
    }

    /// A program of the system.
    pub(super) fn program(&self, name: &str) -> Option<PathBuf> {
        let path = env::var_os("PATH").unwrap_or_default();
        let folders = env::split_paths(&path).chain(ADMINISTRATION.map(PathBuf::from));
        let below = folders.filter_map(|folder| {
            let folder = folder.strip_prefix("/").ok()?; // a relative one is not the system's
            Some(self.root.join(folder).join(name))
        });
        below.into_iter().find(|program| program.is_file())
    }
}

/// The profiles of Firefox in a folder, by name.
fn profiles(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> =
        entries.map(|entry| entry.path()).filter(|path| path.join(DATABASE).exists()).collect();
    found.sort();
    found
}

impl Store {
    /// Whether it has this authority.
    pub(super) fn has(&self, authority: &LocalAuthority) -> bool {
        match &self.kind {
            Kind::System { ending, .. } => self.entry(authority, ending).exists(),
            Kind::Keychain { security } => {
                let find = ["find-certificate", "-c", &authority.name];
                run(security, &self.append_keychain(&find)).is_ok()
            }
            Kind::Database { certutil } => {
                let name = ["-L", "-n", &authority.name].map(OsStr::new);
                self.folder.join(DATABASE).exists() && run(certutil, &self.at(&name)).is_ok()
            }
        }
    }

    /// Makes the change. The error says why it failed.
    pub(super) fn change(&self, change: Change, authority: &LocalAuthority) -> Result<(), String> {
        match &self.kind {
            Kind::System { ending, update, arguments } => {
                let entry = self.entry(authority, ending);
                let changed = match change {
                    Change::Add => fs::copy(&authority.file, &entry).and_then(|_length| {
                        fs::set_permissions(&entry, Permissions::from_mode(0o644))
                    }),
                    Change::Remove => fs::remove_file(&entry),
                };
                changed.map_err(|error| format!("{}: {error}", entry.display()))?;
                let arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
                let taken = run(update, &arguments);
                if taken.is_err() {
                    // Programs accept what the next run finds, and nothing else.
                    match change {
                        Change::Remove => drop(fs::copy(&authority.file, &entry)),
                        Change::Add => {
                            fs::remove_file(&entry).ok();
                            run(update, &arguments).ok();
                        }
                    }
                }
                taken
            }
            Kind::Keychain { security } => self.change_keychain(security, change, authority),
            Kind::Database { certutil } => {
                let name = OsStr::new(&authority.name);
                let file = authority.file.as_os_str();
                let [a, n, i, t, trusted] = ["-A", "-n", "-i", "-t", "C,,"].map(OsStr::new);
                match change {
                    Change::Add => {
                        self.create(certutil)?;
                        run(certutil, &self.at(&[a, n, name, t, trusted, i, file]))
                    }
                    Change::Remove => run(certutil, &self.at(&[OsStr::new("-D"), n, name])),
                }
            }
        }
    }

    /// macOS asks for the account's password in a dialog.
    fn change_keychain(
        &self,
        security: &Path,
        change: Change,
        authority: &LocalAuthority,
    ) -> Result<(), String> {
        let delete = self.append_keychain(&["delete-certificate", "-t", "-c", &authority.name]);
        if change == Change::Remove {
            return run(security, &delete);
        }
        let mut add = self.append_keychain(&["add-trusted-cert", "-p", "ssl", "-k"]);
        add.push(authority.file.clone().into());
        // A cancelled dialog leaves an untrusted certificate, which the next run would take as done.
        run(security, &add).inspect_err(|_| drop(run(security, &delete)))
    }

    fn append_keychain(&self, arguments: &[&str]) -> Vec<OsString> {
        arguments.iter().map(OsString::from).chain([self.folder.clone().into()]).collect()
    }

    /// The command by which root makes the change, if this account may not.
    pub(super) fn by_root(&self, change: Change, authority: &LocalAuthority) -> Option<String> {
        if access(&self.folder, Access::WRITE_OK).is_ok() {
            return None;
        }
        let Kind::System { ending, update, arguments } = &self.kind else { return None };
        let (file, entry) = (quoted(&authority.file), quoted(&self.entry(authority, ending)));
        let first = match change {
            Change::Add => format!("sudo install -m 644 {file} {entry}"),
            Change::Remove => format!("sudo rm {entry}"),
        };
        let update = [&[&*quoted(update)][..], arguments].concat().join(" ");
        Some(format!("{first} && sudo {update}"))
    }

    /// The file of an authority in the folder of the system.
    fn entry(&self, authority: &LocalAuthority, ending: &str) -> PathBuf {
        let name = authority.name.to_lowercase().replace(' ', "-");
        self.folder.join(format!("{name}.{ending}"))
    }

    /// Creates the database, as a browser does at its first start.
    fn create(&self, certutil: &Path) -> Result<(), String> {
        if self.folder.join(DATABASE).exists() {
            return Ok(());
        }
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.folder);
        made.map_err(|error| format!("{}: {error}", self.folder.display()))?;
        run(certutil, &self.at(&["-N", "--empty-password"].map(OsStr::new)))
    }

    /// Arguments of `certutil` for this database.
    fn at(&self, arguments: &[&OsStr]) -> Vec<OsString> {
        let mut folder = OsString::from("sql:");
        folder.push(&self.folder);
        let all = arguments.iter().map(|&argument| argument.to_owned());
        all.chain([OsString::from("-d"), folder]).collect()
    }
}

/// Runs a program that asks nothing. The error has what it said.
fn run(program: &Path, arguments: &[OsString]) -> Result<(), String> {
    let ended = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let said = match ended {
        Ok(ended) if ended.status.success() => return Ok(()),
        Ok(ended) => String::from_utf8_lossy(&ended.stderr).trim().to_owned(),
        Err(error) => io::Error::to_string(&error),
    };
    Err(format!("{}: {said}", program.display()))
}

/// A path as shells read it.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = |sign: char| sign.is_ascii_alphanumeric() || "/._-+:@%".contains(sign);
    if text.chars().all(is_plain) { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    use super::{Change, KEYCHAIN, Kind, Places, Store, quoted, run};
    use crate::local_authority::LocalAuthority;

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
        let places = Places { root: at("root"), home: home.path().to_owned() };
        assert!(places.stores().is_empty(), "no program that would take it over");
        let files = ["root/usr/sbin/update-ca-certificates", "root/usr/bin/certutil"];
        let profiles = [".mozilla/firefox/b.default", ".mozilla/firefox/a.default"];
        for file in files.map(at).into_iter().chain(profiles.map(|at_| at(at_).join("cert9.db"))) {
            fs::write(file, "").unwrap();
        }
        let found = places.stores().into_iter().map(|store| store.folder);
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
        run(Path::new("install"), &[at("mock").into(), at("sbin/security").into()]).unwrap();
        let stores = Places { root: at(""), home: at("") }.stores();
        let found = Vec::from_iter(stores.iter().map(|store| store.folder.clone()));
        assert_eq!(found, [KEYCHAIN, firefox].map(at));
        for (change, file, works, has) in [
            (Change::Add, "cancelled.pem", false, false),
            (Change::Add, "ca.pem", true, true),
            (Change::Remove, "ca.pem", true, false),
        ] {
            let authority = LocalAuthority { name: "Meridian 3f9a".to_owned(), file: file.into() };
            assert_eq!(stores[0].change(change, &authority).is_ok(), works);
            assert_eq!(stores[0].has(&authority), has, "{change:?} {file}");
        }
    }

    #[test]
    fn tells_accounts_without_root_what_to_do() {
        let authority = LocalAuthority {
            name: "Meridian localhost 3f9a".to_owned(),
            file: PathBuf::from("/home/a b/ca.pem"),
        };
        let update = PathBuf::from("/usr/sbin/update-ca-certificates");
        let kind = Kind::System { ending: "crt", update, arguments: &[] };
        let store = Store { folder: PathBuf::from("/no/such"), readers: "", kind };
        assert_eq!(
            store.by_root(Change::Add, &authority).unwrap(),
            "sudo install -m 644 '/home/a b/ca.pem' /no/such/meridian-localhost-3f9a.crt && \
             sudo /usr/sbin/update-ca-certificates"
        );
        let removes = store.by_root(Change::Remove, &authority).unwrap();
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
            let kind =
                Kind::System { ending: "crt", update: PathBuf::from(update), arguments: &[] };
            Store { folder: dir.path().to_owned(), readers: "", kind }
        };
        for (change, before) in [(Change::Add, false), (Change::Remove, true)] {
            store("false").change(change, &authority).unwrap_err();
            assert_eq!(store("false").has(&authority), before, "{change:?}");
            store("true").change(change, &authority).unwrap();
            assert_eq!(store("true").has(&authority), !before, "{change:?}");
        }
    }

    #[test]
    fn quotes_paths_for_shells() {
        assert_eq!(quoted(Path::new("/a/b-c.pem")), "/a/b-c.pem");
        assert_eq!(quoted(Path::new("/it's")), r"'/it'\''s'");
    }
}
