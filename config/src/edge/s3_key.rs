//! Parses the access key of a bucket from the common file formats.

use std::str::FromStr;

use crate::site_secrets::SecretText;

/// The environment variables for the key ID, secret and session token. Credentials files use the
/// same names in lower case.
pub const VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// Max length of each part: Amazon S3 accepts no more for all request headers together.
const MAX_PART_LEN: usize = 8_192;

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
    /// Formats the key so that `from_str` can parse it again.
    pub fn to_text(&self) -> SecretText {
        let token = self.token.as_deref().unwrap_or_default();
        format!("{}\n{}\n{token}", self.id, &*self.secret).into()
    }
}

/// The value of `name` in a line such as `name = value` or `export NAME="value"`.
fn find_value<'t>(line: &'t str, name: &str) -> Option<&'t str> {
    let (left, value) = line.trim_start_matches("export ").split_once('=')?;
    left.trim().eq_ignore_ascii_case(name).then(|| value.trim().trim_matches(['"', '\'']))
}

impl FromStr for S3Key {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let named = VARIABLES
            .map(|name| lines.iter().filter_map(|line| find_value(line, name)).collect::<Vec<_>>());
        let parts: Vec<&str> = if named.iter().any(|values| values.len() > 1) {
            return Err("must have only one key: remove the other profiles".to_owned());
        } else if named.iter().any(|values| !values.is_empty()) {
            named.iter().map(|values| values.first().copied().unwrap_or_default()).collect()
        } else if let [line] = lines.as_slice() {
            line.splitn(3, ':').collect()
        } else {
            lines
        };
        let is_valid = |part: &&str| {
            part.len() <= MAX_PART_LEN && part.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let part = |index: usize| {
            parts.get(index).filter(|part| !part.is_empty()).map(|part| (*part).to_owned())
        };
        match (part(0), part(1)) {
            (Some(id), Some(secret)) if parts.len() <= 3 && parts.iter().all(is_valid) => {
                Ok(Self { id, secret: secret.into(), token: part(2).map(Into::into) })
            }
            _ => {
                Err("must have the access key ID, the secret key and optionally a session token, \
                      on separate lines or as ID:SECRET"
                    .to_owned())
            }
        }
    }
}
