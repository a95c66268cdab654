//! Parses the access key of a bucket: `ID:SECRET`, one value per line, or the variables of AWS.
//!
//! # Invariants
//! - The ID and the token are sent to the bucket. So a value without a name gets one of these roles
//!   only if it also looks the part.
//! - Errors contain line numbers, never a part of the text.

pub mod stored;

use std::collections::BTreeMap;
use std::str::FromStr;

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

const FORMS: &str =
    "write ID:SECRET, or AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=... on two lines";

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

impl S3Key {
    /// Formats the key so that `from_str` of this and of earlier releases reads it again.
    pub fn to_text(&self) -> SecretText {
        let token = self.token.as_deref().unwrap_or_default();
        let plain = format!("{}\n{}\n{token}", self.id, &*self.secret);
        if plain.parse::<Self>().is_ok_and(|key| key == *self) {
            return plain.into();
        }
        format_variables(&self.id, &self.secret, token).into()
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

    /// An empty `token` is none.
    fn from_parts(id: &str, secret: &str, token: &str) -> Result<Self, String> {
        if id.is_empty() || secret.is_empty() {
            return Err(format!("must have an access key ID and a secret: {FORMS}"));
        }
        for (name, part) in [("access key ID", id), ("secret", secret), ("token", token)] {
            if part.len() > MAX_PART_LEN {
                return Err(format!("has a {name} of more than {MAX_PART_LEN} characters"));
            } else if !part.bytes().all(|byte| byte.is_ascii_graphic()) {
                let rule = "has a space or a character that is not ASCII in its";
                return Err(format!("{rule} {name}: {FORMS}"));
            }
        }
        if id.contains(|c| "\"',;|={}[]<>()".contains(c)) {
            return Err(format!("has quotes, brackets, a separator or '=' in its ID: {FORMS}"));
        }
        let token = (!token.is_empty()).then(|| token.to_owned().into());
        Ok(Self { id: id.to_owned(), secret: secret.to_owned().into(), token })
    }
}

impl FromStr for S3Key {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if list_lines(text).any(|(_, line)| split_variable(line).is_some()) {
            return parse_variables(text);
        }
        parse_unnamed(text)
    }
}

fn format_variables(id: &str, secret: &str, token: &str) -> String {
    let [id_name, secret_name, token_name] = VARIABLES;
    format!("{id_name}='{id}'\n{secret_name}='{secret}'\n{token_name}='{token}'")
}

/// The name and the value, if `line` assigns one of [`VARIABLES`].
fn split_variable(line: &str) -> Option<(&'static str, &str)> {
    let (name, value) = line.trim_start_matches("export ").split_once('=')?;
    let name = VARIABLES.into_iter().find(|known| known.eq_ignore_ascii_case(trim_blank(name)))?;
    Some((name, unquote(trim_blank(value))))
}

/// Parses a `.env` file, or a credentials file with one profile. Ignores its other variables.
fn parse_variables(text: &str) -> Result<S3Key, String> {
    let mut values = BTreeMap::new();
    let mut profiles = 0;
    for (number, line) in list_lines(text).filter(|(_, line)| !is_comment(line)) {
        let is_profile = line.starts_with('[');
        profiles += usize::from(is_profile);
        if !is_profile && !line.contains('=') {
            return Err(format!("line {number} is not NAME=VALUE: {FORMS}"));
        }
        let Some((name, value)) = split_variable(line) else { continue };
        let is_reference = value.strip_prefix('$').is_some_and(|name| {
            name.starts_with(['{', '('])
                || name.bytes().all(|b| b.is_ascii_uppercase() || b == b'_')
        });
        if is_reference {
            return Err(format!("line {number} refers to a variable: write its value"));
        } else if value.starts_with(['"', '\'']) || value.ends_with(['"', '\'']) {
            return Err(format!(
                "line {number} must have only the value after '=', in one pair of quotes or none"
            ));
        } else if values.insert(name, value).is_some() || profiles > 1 {
            return Err(format!(
                "must have only one key and profile: remove line {number} or those above"
            ));
        }
    }
    let [id, secret, token] = VARIABLES.map(|name| values.get(name).copied().unwrap_or_default());
    S3Key::from_parts(id, secret, token)
}

/// Parses `ID:SECRET`, or one value per line.
fn parse_unnamed(text: &str) -> Result<S3Key, String> {
    let mut lines: Vec<&str> = Vec::new();
    for (_, line) in list_lines(text) {
        // Keep a single word after the ID even if it starts like a comment: it may be a chosen
        // password.
        let is_secret = matches!(lines.as_slice(), [id] if !id.contains(':'))
            && !line.contains(char::is_whitespace);
        if is_secret || !is_comment(line) {
            lines.push(line);
        }
    }
    let parts: Vec<&str> = match *lines.as_slice() {
        [line] if !line.contains(r#"":""#) => unquote(line).splitn(3, ':').collect(),
        [line] => line.splitn(3, ':').collect(),
        [first, second, ..] if has_pair(first, second) => {
            return Err(format!("has ':' and several lines: {FORMS}"));
        }
        _ => lines,
    };
    let parts: Vec<&str> = parts.into_iter().map(trim_blank).map(unquote).collect();
    match *parts.as_slice() {
        [id, secret] | [id, secret, ""] => S3Key::from_parts(id, secret, ""),
        [id, secret, token] if token.len() >= MIN_TOKEN_LEN => S3Key::from_parts(id, secret, token),
        [_, _, _] => {
            Err(format!("has three values, but the last is too short for a session token: {FORMS}"))
        }
        _ => Err(format!("must have an access key ID and a secret: {FORMS}")),
    }
}

/// Whether one of the first two lines is `ID:SECRET`. Some stores have IDs of the form
/// `TENANT:KEY`, and a chosen password can have a colon.
fn has_pair(first: &str, second: &str) -> bool {
    let is_secret = (32..MIN_TOKEN_LEN).contains(&second.len())
        && second.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(&byte));
    let is_pair = |(id, secret): (&str, &str)| id.len() >= 16 && secret.len() >= 16;
    first.contains(':') && !is_secret || second.split_once(':').is_some_and(is_pair)
}

fn unquote(text: &str) -> &str {
    let strip = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    strip('"').or_else(|| strip('\'')).unwrap_or(text)
}

fn is_comment(line: &str) -> bool {
    line.starts_with(['#', ';']) || line.starts_with("// ") // a secret can start with two slashes
}
