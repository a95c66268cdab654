//! `basic_auth` of a rule: HTTP Basic authentication, with password hashes from common tools.
//!
//! Error messages never include a hash, or an invalid value given as one.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::text::{list_lines, trim_blank};
use crate::violation::{KeyPath, Violation};

/// Max number of users per rule.
const MAX_USERS: usize = 1_000;
/// Max length of a user name, in bytes.
const MAX_NAME_LENGTH: usize = 255;
/// Max bcrypt cost, at which a check takes about a second. Each step doubles the time.
const MAX_BCRYPT_COST: u32 = 14;
/// Max Argon2 memory in KiB, and max passes.
const MAX_ARGON2: (u32, u32) = (128 * 1_024, 10);
/// Max SHA-crypt rounds.
const MAX_ROUNDS: u32 = 500_000;

/// The supported methods, and how their hashes start.
const METHODS: [(&str, &[&str]); 4] = [
    ("Argon2", &["$argon2"]),
    ("bcrypt", &["$2a$", "$2b$", "$2y$"]),
    ("SHA-crypt", &["$5$", "$6$"]),
    ("MD5", &["$apr1$", "$1$"]),
];

/// Basic auth, for at most 1000 users. The credentials are not sent to the origin. `{}` cancels an
/// earlier rule.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "RawBasicAuth", into = "RawBasicAuth")]
pub struct BasicAuth {
    /// The realm, which browsers may show in their password prompt.
    pub realm: String,
    /// Users and their password hashes: bcrypt, Argon2, SHA-crypt, or Apache's weak `$apr1$`.
    /// `meridian password` creates a hash.
    /// Example: `{ anna = "$2y$05$ReplaceWithYourOwnHasuNoPasswordMatchesThisExample00." }`
    pub users: BTreeMap<String, String>,
    /// Further users: the content of an `.htpasswd` file, as a multi-line string. `#NAME:HASH`
    /// disables a user. A SHA-1 hash is an error, and so are two hashes on one line.
    pub htpasswd: String,
    /// The path of such a file, in place of `htpasswd`. It is read together with the site.
    /// Example: `".htpasswd"`
    pub htpasswd_file: Option<PathBuf>,
    /// Keys were written, but only with their defaults. Unlike `{}`, that cancels nothing.
    pub is_blank: bool,
}

/// The keys as they are written.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct RawBasicAuth {
    #[serde(skip_serializing_if = "Option::is_none")]
    realm: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    users: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    htpasswd: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    htpasswd_file: Option<PathBuf>,
}

impl From<RawBasicAuth> for BasicAuth {
    fn from(raw: RawBasicAuth) -> Self {
        let given = [raw.realm.is_some(), raw.users.is_some(), raw.htpasswd.is_some()];
        let default = Self::default();
        let rule = Self {
            realm: raw.realm.unwrap_or(default.realm),
            users: raw.users.unwrap_or(default.users),
            htpasswd: raw.htpasswd.unwrap_or(default.htpasswd),
            htpasswd_file: raw.htpasswd_file,
            is_blank: false,
        };
        let is_blank = rule.is_open() && given.contains(&true);
        Self { is_blank, ..rule }
    }
}

impl From<BasicAuth> for RawBasicAuth {
    fn from(rule: BasicAuth) -> Self {
        if rule.is_open() {
            return Self::default();
        } else if rule.is_blank {
            return Self { users: Some(rule.users), ..Self::default() };
        }
        Self {
            realm: Some(rule.realm),
            users: Some(rule.users),
            htpasswd: Some(rule.htpasswd),
            htpasswd_file: rule.htpasswd_file,
        }
    }
}

impl Default for BasicAuth {
    fn default() -> Self {
        let users = BTreeMap::new();
        let htpasswd = String::new();
        Self {
            realm: "restricted".to_owned(),
            users,
            htpasswd,
            htpasswd_file: None,
            is_blank: false,
        }
    }
}

/// Omits the hashes, because rules are logged when a site changes.
impl std::fmt::Debug for BasicAuth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BasicAuth").field("realm", &self.realm).finish_non_exhaustive()
    }
}

impl BasicAuth {
    /// Whether this is `{}`, which cancels an earlier rule.
    pub fn is_open(&self) -> bool {
        *self == Self::default()
    }

    /// All users with their hashes.
    pub fn list_users(&self) -> impl Iterator<Item = (&str, &str)> {
        let users = self.users.iter().map(|(name, hash)| (name.as_str(), hash.trim()));
        users.chain(self.lines().filter_map(|(_, line)| parse_user(line)))
    }

    /// The lines of `htpasswd` that name a user, with their numbers.
    fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        list_lines(&self.htpasswd).filter(|(_, line)| !line.starts_with('#'))
    }

    /// The comments in `htpasswd` that contain a user, with their line numbers.
    fn list_disabled(&self) -> impl Iterator<Item = (usize, &str)> {
        list_lines(&self.htpasswd)
            .filter(|(_, line)| line.starts_with('#') && count_hashes(line) > 0)
    }

    /// The lines where a user may have been appended to a comment by accident, as `cat` does after a
    /// file without a final line break. `#NAME:HASH` is intended.
    pub(crate) fn list_swallowed(&self) -> impl Iterator<Item = usize> {
        let is_intended = |line: &str| {
            let name = line.split(':').next().unwrap_or_default();
            !name.contains(char::is_whitespace) && count_hashes(line) == 1
        };
        self.list_disabled().filter(move |(_, line)| !is_intended(line)).map(|(number, _)| number)
    }

    /// How many users there are with each kind of hash, such as `3 users: 2 bcrypt, 1 MD5`.
    pub fn describe_users(&self) -> String {
        let counts = METHODS.iter().filter_map(|(method, _)| {
            let users = self.list_users().filter(|(_, hash)| find_method(hash) == Some(method));
            let count = users.count();
            (count > 0).then(|| format!("{count} {method}"))
        });
        let counts = counts.collect::<Vec<_>>().join(", ");
        let users = match self.list_users().count() {
            1 => format!("1 user: {counts}"),
            count => format!("{count} users: {counts}"),
        };
        match self.list_disabled().count() {
            0 => users,
            count => format!("{users}; {count} commented out"),
        }
    }

    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if self.is_open() {
            return;
        }
        if self.realm.is_empty() || !self.realm.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
            let rule = "must be visible ASCII characters: browsers display it";
            errors.push(at.key("realm").invalid(&self.realm, rule));
        }
        if self.htpasswd_file.is_none() {
            self.check_users("htpasswd", at, errors);
        } else if !self.htpasswd.is_empty() {
            let rule = "cannot be combined with htpasswd: use one of them";
            errors.push(at.key("htpasswd_file").error(rule));
        } else if self
            .htpasswd_file
            .as_ref()
            .is_some_and(|file| file.to_string_lossy().contains(":$"))
        {
            errors.push(at.key("htpasswd_file").error("must be a path: users belong in htpasswd"));
        }
    }

    /// Whether any hash is MD5.
    pub(crate) fn has_weak_hash(&self) -> bool {
        self.list_users().any(|(_, hash)| find_method(hash) == Some("MD5"))
    }

    /// Checks the user names and hashes. `key` is the configuration key that the text of `htpasswd`
    /// came from.
    pub(crate) fn check_users(&self, key: &str, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = self.users.len() + self.lines().count();
        if count == 0 {
            let rule = "has no users, so no client could log in: add one to users; {} cancels an \
                        earlier rule";
            errors.push(at.empty_access_rule(rule));
        } else if count > MAX_USERS {
            errors.push(at.error(format!("must have at most {MAX_USERS} users, and has {count}")));
        }
        for (name, hash) in &self.users {
            // An invalid name may be a whole `NAME:HASH`, so it is not shown.
            let at = at.key("users");
            let error = find_name_error(name).map(|rule| at.error(format!("each key {rule}")));
            errors
                .extend(error.or_else(|| Some(at.key(name).error(find_hash_error(hash.trim())?))));
        }
        let mut seen = BTreeMap::new();
        for (number, _) in list_lines(&self.htpasswd).filter(|(_, line)| has_garbled_user(line)) {
            let rule = format!("line {number} joins UTF-16 and UTF-8: save both parts as UTF-8");
            errors.push(at.key(key).misread(rule));
        }
        // Earlier releases took a byte order mark for part of a name, and so saw no duplicate.
        let has_marks = self.htpasswd.chars().skip(1).any(|c| c == '\u{feff}');
        for (number, line) in self.lines() {
            if count_hashes(line) > 1 {
                let rule = format!("line {number} has several hashes: put each user on a line");
                errors.push(at.key(key).misread(rule));
                continue;
            }
            let rule = match parse_user(line) {
                None => Some("must be NAME:HASH, as in an .htpasswd file".to_owned()),
                Some((name, _)) if self.users.contains_key(name) => {
                    Some("names a user who is already in users".to_owned())
                }
                Some((name, hash)) => match seen.insert(name, number) {
                    Some(earlier) => Some(format!("names the same user as line {earlier}")),
                    None => {
                        find_name_error(name).map(str::to_owned).or_else(|| find_hash_error(hash))
                    }
                },
            };
            let rule = rule.map(|rule| format!("line {number} {rule}"));
            let at = at.key(key);
            errors
                .extend(rule.map(|rule| if has_marks { at.misread(rule) } else { at.error(rule) }));
        }
    }
}

/// Parses a `NAME:HASH` line. Ignores the comment that some programs add after another colon.
fn parse_user(line: &str) -> Option<(&str, &str)> {
    let (name, rest) = line.split_once(':')?;
    Some((trim_blank(name), trim_blank(rest.split(':').next().unwrap_or_default())))
}

fn find_method(hash: &str) -> Option<&'static str> {
    let is_start = |start: &&str| hash.starts_with(start);
    METHODS.iter().find(|(_, starts)| starts.iter().any(is_start)).map(|(method, _)| *method)
}

/// Whether `line` has a user in UTF-8 that was appended to a comment in UTF-16, and decoded with it.
fn has_garbled_user(line: &str) -> bool {
    [u16::to_le_bytes, u16::to_be_bytes].into_iter().any(|to_bytes| {
        let bytes: Vec<u8> = line.encode_utf16().flat_map(to_bytes).collect();
        count_hashes(&String::from_utf8_lossy(&bytes)) > 0
    })
}

/// The number of fields in `line` that are hashes.
fn count_hashes(line: &str) -> usize {
    let is_hash = |field: &&str| find_method(field).is_some() || field.starts_with("{SHA}");
    line.split(':').map(trim_blank).filter(is_hash).count()
}

fn find_name_error(name: &str) -> Option<&'static str> {
    let is_valid = (1..=MAX_NAME_LENGTH).contains(&name.len())
        && !name.contains(|c: char| c == ':' || c.is_control());
    (!is_valid).then_some("must be a user name: 1 to 255 bytes without ':'")
}

/// Why a hash is invalid, if it is. The message does not contain the hash.
fn find_hash_error(hash: &str) -> Option<String> {
    let parts: Vec<&str> = hash.split('$').collect();
    let rule = match *parts.as_slice() {
        ["", "2a" | "2b" | "2y", cost, rest] if rest.len() == 53 && is_hash_text(rest) => {
            let is_within = |cost: u32| (4..=MAX_BCRYPT_COST).contains(&cost);
            return (!cost.parse().is_ok_and(is_within)).then(|| {
                format!(
                    "must have a cost from 4 to {MAX_BCRYPT_COST}: each step doubles the time of a check"
                )
            });
        }
        ["", "argon2id" | "argon2i" | "argon2d", "v=19" | "v=16", costs, salt, hash]
            if salt.len() >= 11 && hash.len() >= 16 && is_hash_text(salt) && is_hash_text(hash) =>
        {
            return find_argon2_error(costs);
        }
        ["", method @ ("5" | "6"), ref params @ .., salt, hash]
            if salt.len() <= 16
                && is_hash_text(hash)
                && hash.len() == if method == "5" { 43 } else { 86 } =>
        {
            return find_rounds_error(params);
        }
        ["", "apr1" | "1", salt, hash]
            if salt.len() <= 8 && hash.len() == 22 && is_hash_text(hash) =>
        {
            return None;
        }
        ["", "y" | "gy" | "7", ..] => {
            "is yescrypt or scrypt, which is not supported: create a new hash with `meridian password`"
        }
        _ if hash.starts_with("{SHA}") => {
            "is SHA-1 without a salt, which is easy to crack: create a new hash with `htpasswd -B` \
             or `meridian password`"
        }
        _ => {
            "must be the hash of a password, not the password: `meridian password` creates one, \
             and so does `htpasswd -B`"
        }
    };
    Some(rule.to_owned())
}

/// Whether a text has only the characters of salts and hashes.
fn is_hash_text(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"./+".contains(&byte))
}

fn find_argon2_error(costs: &str) -> Option<String> {
    let cost = |name: &str| {
        let value = costs.split(',').find_map(|param| param.strip_prefix(name))?;
        value.strip_prefix('=')?.parse::<u32>().ok()
    };
    let (memory, passes) = MAX_ARGON2;
    let is_valid = cost("m").is_some_and(|kib| (8..=memory).contains(&kib))
        && cost("t").is_some_and(|times| (1..=passes).contains(&times))
        && cost("p").is_some_and(|lanes| (1..=16).contains(&lanes));
    (!is_valid).then(|| {
        format!(
            "must have at most m={memory}, t={passes} and p=16: every password check costs that much"
        )
    })
}

fn find_rounds_error(params: &[&str]) -> Option<String> {
    let is_valid = match params {
        [] => true,
        [rounds] => rounds
            .strip_prefix("rounds=")
            .and_then(|count| count.parse().ok())
            .is_some_and(|count: u32| (1_000..=MAX_ROUNDS).contains(&count)),
        _ => false,
    };
    (!is_valid).then(|| format!("must have 1000 to {MAX_ROUNDS} rounds"))
}
