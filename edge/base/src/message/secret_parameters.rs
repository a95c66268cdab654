//! Recognises query parameters that may be credentials, such as `access_token`.

use percent_encoding::percent_decode;

/// Their names, in lower case and without punctuation, and substrings of such names.
const SECRET_NAMES: [&str; 6] = ["sig", "auth", "key", "code", "jwt", "hmac"];
const SECRET_SUBSTRINGS: [&str; 8] =
    ["signature", "token", "secret", "password", "passwd", "credential", "session", "apikey"];

/// `name` is percent-encoded.
pub fn is_secret_parameter(name: &[u8]) -> bool {
    let letters = percent_decode(name).filter(u8::is_ascii_alphanumeric);
    let plain: String = letters.map(|byte| char::from(byte.to_ascii_lowercase())).collect();
    SECRET_NAMES.contains(&plain.as_str())
        || SECRET_SUBSTRINGS.iter().any(|part| plain.contains(part))
}

pub fn has_secret_parameter(query: &str) -> bool {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.any(|(name, _)| is_secret_parameter(name.as_bytes()))
}
