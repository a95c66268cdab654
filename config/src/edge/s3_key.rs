//! Parses the access key of a bucket, as people and the tools of object stores save it.
//!
//! Names decide the role of a value: in `NAME=value` or `NAME: value` lines, JSON, or the heading
//! of a table. Without names, only the order ID, secret, session token is read.
//!
//! # Invariants
//! - The ID and the token are sent to the bucket. So a value without a name gets one of these roles
//!   only if it also looks the part.
//! - Errors contain line numbers, never a part of the text.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde_json::Value;

use crate::rows::parse_table;
use crate::site_secrets::SecretText;
use crate::text::{list_lines, trim_blank};

/// The environment variables for the key ID, secret and session token. Credentials files use the
/// same names in lower case.
pub const VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// Max length of each part: Amazon S3 accepts no more for all request headers together.
const MAX_PART_LEN: usize = 8_192;
/// Min length of a session token without a name. Tokens have hundreds of characters, and the
/// secrets that stores generate have fewer than this.
const MIN_TOKEN_LEN: usize = 100;

/// How the name of each part ends, without case and punctuation. The first match applies.
const NAME_ENDINGS: [(Part, &str); 3] = [
    (Part::Token, "sessiontoken securitytoken"),
    (Part::Secret, "secretaccesskey accesskeysecret secretkey keysecret applicationkey secret"),
    (Part::Id, "accesskeyid applicationkeyid accesskey accessid keyid key"),
];
/// The rest of a name is empty or has one of these words: a `.env` file also has the keys of other
/// services.
const STORE_WORDS: &str = "aws s3 r2 b2 gcs minio garage spaces wasabi tigris storage bucket";

const NEEDS_KEY: &str = "must have the access key ID, the secret key and optionally a session \
                         token, on separate lines or as ID:SECRET";
const USE_NAMES: &str = "write AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=... on two lines";

/// An access key. All parts are printable ASCII.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct S3Key {
    /// The access key ID.
    pub id: String,
    /// The secret access key.
    pub secret: SecretText,
    /// The session token of a temporary key.
    pub token: Option<SecretText>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Id,
    Secret,
    Token,
}

/// A value with the name of a part.
struct Entry {
    /// The profile, JSON object or row that has it.
    section: usize,
    /// The name before its ending, such as `r2`.
    store: String,
    part: Part,
    /// The name is one of [`VARIABLES`].
    is_standard: bool,
    value: String,
}

impl S3Key {
    /// Formats the key so that `from_str` of this and of earlier releases reads it again.
    pub fn to_text(&self) -> SecretText {
        let token = self.token.as_deref().unwrap_or_default();
        let plain = format!("{}\n{}\n{token}", self.id, &*self.secret);
        if plain.parse::<Self>().is_ok_and(|key| key == *self) {
            return plain.into();
        }
        let [id_name, secret_name, token_name] = VARIABLES;
        let secret = &*self.secret;
        format!("{id_name}='{}'\n{secret_name}='{secret}'\n{token_name}='{token}'", self.id).into()
    }

    /// The lengths of the parts, which show whether a file was read as intended.
    pub fn describe(&self) -> String {
        let token = self.token.as_ref().map_or_else(
            || "no session token".to_owned(),
            |token| format!("a session token of {}", token.len()),
        );
        let secret = self.secret.len();
        format!("an access key ID of {} characters, a secret of {secret}, {token}", self.id.len())
    }

    fn from_parts(id: &str, secret: &str, token: Option<&str>) -> Result<Self, String> {
        let parts = [("access key ID", Some(id)), ("secret", Some(secret)), ("token", token)];
        for (name, part) in parts {
            let Some(part) = part else { continue };
            if part.len() > MAX_PART_LEN {
                return Err(format!("has a {name} of more than {MAX_PART_LEN} characters"));
            } else if !part.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(format!("has a space or a character that is not ASCII in its {name}"));
            }
        }
        if id.contains(|c| "\"',;={}[]<>()".contains(c)) {
            return Err(format!("has quotes, brackets, ',', ';' or '=' in its ID: {USE_NAMES}"));
        }
        let token = token.map(|token| token.to_owned().into());
        Ok(Self { id: id.to_owned(), secret: secret.to_owned().into(), token })
    }
}

impl FromStr for S3Key {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let entries = list_entries(text)?;
        if entries.is_empty() { parse_unnamed(text) } else { select_key(entries) }
    }
}

/// Whether `text` names the parts of its key.
pub(super) fn has_names(text: &str) -> bool {
    list_entries(text).is_ok_and(|entries| !entries.is_empty())
}

fn list_entries(text: &str) -> Result<Vec<Entry>, String> {
    let text_start = trim_blank(text);
    let mut entries = Vec::new();
    if text_start.trim_start_matches(|c: char| c == '[' || c.is_whitespace()).starts_with('{') {
        // The errors of a document without a type quote nothing.
        let document = serde_json::from_str(text_start)
            .map_err(|error| format!("is not valid JSON: {error}"))?;
        add_json_entries(&document, &mut 0, &mut entries)?;
    } else {
        add_table_entries(text, &mut entries)?;
        if entries.is_empty() {
            add_line_entries(text, &mut entries)?;
        }
    }
    Ok(entries)
}

impl Entry {
    /// `None` if `name` is not the name of a part.
    fn new(section: usize, name: &str, value: &str) -> Option<Self> {
        let letters = name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "");
        let (part, store) = NAME_ENDINGS.iter().find_map(|(part, endings)| {
            Some((*part, endings.split(' ').find_map(|ending| letters.strip_suffix(ending))?))
        })?;
        let is_store = store.is_empty() || STORE_WORDS.split(' ').any(|word| store.contains(word));
        is_store.then(|| Self {
            section,
            store: store.to_owned(),
            part,
            is_standard: VARIABLES.iter().any(|variable| variable.eq_ignore_ascii_case(name)),
            value: trim_blank(value).to_owned(),
        })
    }
}

/// Rejects a Kubernetes manifest, whose Base64 would pass for the key.
fn reject_manifest(name: &str, value: &str) -> Result<(), String> {
    if name == "kind" && value == "Secret" {
        return Err("is the manifest of a Kubernetes Secret: mount the Secret instead".to_owned());
    }
    Ok(())
}

fn add_json_entries(
    value: &Value,
    objects: &mut usize,
    entries: &mut Vec<Entry>,
) -> Result<(), String> {
    *objects += 1;
    let section = *objects;
    for (name, field) in value.as_object().into_iter().flatten() {
        if let Some(text) = field.as_str() {
            reject_manifest(name, text)?;
            entries.extend(Entry::new(section, name, text));
        } else {
            add_json_entries(field, objects, entries)?;
        }
    }
    let mut elements = value.as_array().into_iter().flatten();
    elements.try_for_each(|element| add_json_entries(element, objects, entries))
}

/// Adds the cells below a heading that names an ID and a secret, if there is one.
fn add_table_entries(text: &str, entries: &mut Vec<Entry>) -> Result<(), String> {
    let mut rows = parse_table(text);
    let heading = rows.by_ref().map_while(Result::ok).find(|row| {
        let parts = || row.cells.iter().filter_map(|name| Some(Entry::new(0, name, "")?.part));
        [Part::Id, Part::Secret].iter().all(|part| parts().any(|other| other == *part))
            && !row.cells.iter().any(|name| name.contains(['=', ':']) || is_comment(name))
    });
    let Some(heading) = heading else { return Ok(()) };
    for row in rows {
        let row = row.map_err(|error| format!("is not a valid table: {error}"))?;
        for (name, value) in heading.cells.iter().zip(&row.cells) {
            let Some(entry) = Entry::new(row.line, name, value) else { continue };
            if entry.value.starts_with(['#', '=']) {
                let rule = "a spreadsheet has taken a value for a formula: use the original file";
                return Err(format!("line {}: {rule}", row.line));
            }
            entries.push(entry);
        }
    }
    Ok(())
}

/// Adds the assignments of a `.env`, INI, YAML or shell file.
fn add_line_entries(text: &str, entries: &mut Vec<Entry>) -> Result<(), String> {
    let mut section = 0;
    let mut last_entry = None;
    for (number, line) in list_lines(text).filter(|(_, line)| !is_comment(line)) {
        if last_entry == Some(number - 1) && is_generated(line) {
            return Err(format!("line {number} has no name: join it to the value above"));
        }
        section += usize::from(line.starts_with('['));
        let Some((name, rest)) = split_assignment(line) else { continue };
        reject_manifest(name, rest)?;
        let Some(entry) = Entry::new(section, name, "") else { continue };
        last_entry = Some(number);
        // `select_key` rejects such a value only if it belongs to the key.
        let value = parse_value(rest).unwrap_or(rest).to_owned();
        entries.push(Entry { value, ..entry });
    }
    Ok(())
}

/// Splits `name = value`, `export NAME=value` or `name: value`. `ID:SECRET` is no assignment.
fn split_assignment(line: &str) -> Option<(&str, &str)> {
    let strip = |prefix: &str| {
        let (start, rest) = line.split_at_checked(prefix.len())?;
        start.eq_ignore_ascii_case(prefix).then(|| unquote(rest.trim_start()))
    };
    let line = ["export ", "set ", "$env:", "- "].into_iter().find_map(strip).unwrap_or(line);
    let (name, value) = line.split_once(['=', ':'])?;
    let is_pair =
        line.get(name.len()..)?.starts_with(':') && !value.starts_with(char::is_whitespace);
    (!is_pair).then(|| (unquote(trim_blank(name)), trim_blank(value)))
}

/// The value of an assignment without its quotes and its comment. `None` if it has several words.
fn parse_value(text: &str) -> Option<&str> {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    if word == "#" {
        return Some("");
    }
    let bare = word.trim_end_matches([',', ';']);
    let value = if unquote(bare) == bare { word } else { unquote(bare) };
    (rest.is_empty() || is_comment(trim_blank(rest))).then_some(value)
}

fn unquote(text: &str) -> &str {
    let strip = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    strip('"').or_else(|| strip('\'')).unwrap_or(text)
}

fn is_comment(line: &str) -> bool {
    line.starts_with(['#', ';']) || line.starts_with("// ") // a secret can start with two slashes
}

/// Whether `text` is hexadecimal or Base64, as opposed to a word or a name.
fn is_generated(text: &str) -> bool {
    let has = |test: fn(&u8) -> bool| text.as_bytes().iter().any(test);
    has_base64_alphabet(text)
        && has(u8::is_ascii_lowercase)
        && (has(u8::is_ascii_uppercase) || has(u8::is_ascii_digit))
}

fn has_base64_alphabet(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(&byte))
}

/// The one key among `entries`. Its parts have the same section and store.
fn select_key(mut entries: Vec<Entry>) -> Result<S3Key, String> {
    entries.retain(|entry| !entry.value.is_empty());
    // As for the tools of AWS, their variables take precedence.
    let has_standard = |part| entries.iter().any(|entry| entry.is_standard && entry.part == part);
    if has_standard(Part::Id) && has_standard(Part::Secret) {
        entries.retain(|entry| entry.is_standard);
    }
    let several =
        || "must have only one key: remove the other profiles, rows or variables".to_owned();
    let mut groups: BTreeMap<_, BTreeMap<Part, &str>> = BTreeMap::new();
    for Entry { section, store, part, value, .. } in &entries {
        let earlier = groups.entry((section, store)).or_default().insert(*part, value);
        if earlier.is_some_and(|earlier| earlier != value) {
            return Err(several());
        }
    }
    let mut keys = groups.values().filter_map(|parts| {
        Some((*parts.get(&Part::Id)?, *parts.get(&Part::Secret)?, parts.get(&Part::Token).copied()))
    });
    let Some((id, secret, token)) = keys.next() else {
        return Err(format!("names no access key ID and secret that belong together: {USE_NAMES}"));
    };
    if keys.next().is_some() {
        return Err(several());
    } else if token.is_none() && entries.iter().any(|entry| entry.part == Part::Token) {
        return Err("has a session token with another profile or prefix than its key".to_owned());
    }
    for value in [id, secret].into_iter().chain(token) {
        let is_variable = |name: &str| {
            name.starts_with(['{', '('])
                || name.bytes().all(|b| b.is_ascii_uppercase() || b == b'_')
        };
        if value.strip_prefix('$').is_some_and(is_variable) {
            return Err("refers to a variable, which is not expanded: write its value".to_owned());
        } else if value.starts_with(['"', '\'']) || value.ends_with(['"', '\'']) {
            return Err("has a value with a misplaced quote".to_owned());
        }
    }
    S3Key::from_parts(id, secret, token)
}

/// Parses `ID:SECRET`, or one value per line.
fn parse_unnamed(text: &str) -> Result<S3Key, String> {
    let mut lines: Vec<&str> = Vec::new();
    for (number, line) in list_lines(text) {
        // A password that a person has chosen can start like a comment.
        let is_secret = matches!(lines.as_slice(), [id] if !id.contains(':'))
            && !line.contains(char::is_whitespace);
        if is_comment(line) && !is_secret {
            continue;
        } else if has_url(line) {
            return Err(format!("line {number} is a URL, which belongs in endpoint: {USE_NAMES}"));
        } else if lines.is_empty() && line.split(':').next().is_some_and(|id| id.contains('=')) {
            return Err(format!("line {number} has no name of a bucket key: {USE_NAMES}"));
        }
        lines.push(line);
    }
    let parts: Vec<&str> = match *lines.as_slice() {
        [line] if !line.contains(r#"":""#) => unquote(line).splitn(3, ':').collect(),
        [line] => line.splitn(3, ':').collect(),
        [first, second, ..] if has_pair(first, second) => {
            return Err(format!("has ID:SECRET and another line: remove that, or {USE_NAMES}"));
        }
        _ => lines,
    };
    let mut parts: Vec<&str> = parts.into_iter().map(trim_blank).map(unquote).collect();
    parts.pop_if(|last| last.is_empty());
    match *parts.as_slice() {
        ["", ..] | [_, "", ..] => Err(NEEDS_KEY.to_owned()),
        [id, secret, ..] if is_swapped(id, secret) => {
            Err(format!("seems to have the secret before the ID: swap them, or {USE_NAMES}"))
        }
        [id, secret] => S3Key::from_parts(id, secret, None),
        [id, secret, token] if token.len() >= MIN_TOKEN_LEN => {
            S3Key::from_parts(id, secret, Some(token))
        }
        [_, _, _] => Err(format!(
            "has three values, but the last is too short for a session token: remove the name of \
             a bucket or profile, or {USE_NAMES}"
        )),
        _ => Err(NEEDS_KEY.to_owned()),
    }
}

/// Whether `line` has a URL. In `ID:SECRET:TOKEN`, the Base64 after a colon can start with two
/// slashes, too, but no scheme is as long as a generated value.
fn has_url(line: &str) -> bool {
    line.rsplit("://").skip(1).any(|before| {
        let value = before.rsplit([':', '"', '\'']).next().unwrap_or(before);
        value.len() < 16 || !has_base64_alphabet(value)
    })
}

/// Whether one of the first two lines is `ID:SECRET`. Some stores have IDs of the form
/// `TENANT:KEY`, and a chosen password can have a colon.
fn has_pair(first: &str, second: &str) -> bool {
    let is_secret = (32..MIN_TOKEN_LEN).contains(&second.len()) && is_generated(second);
    let is_pair = |(id, secret): (&str, &str)| id.len() >= 16 && secret.len() >= 16;
    first.contains(':') && !is_secret || second.split_once(':').is_some_and(is_pair)
}

/// Whether the values have the forms of a known store's secret and ID, in this order.
fn is_swapped(first: &str, second: &str) -> bool {
    let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match (first.len(), second.len()) {
        // Amazon S3, MinIO, Wasabi and DigitalOcean
        (40 | 43, 20) => second.bytes().all(|b| b.is_ascii_uppercase() || b.is_ascii_digit()),
        (40, _) => second.starts_with("GOOG"),
        (64, 26 | 32) => is_hex(first), // Garage and R2
        (31, 25) => is_hex(second),     // B2
        _ => false,
    }
}
