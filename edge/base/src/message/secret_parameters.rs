//! Recognises query parameters that may be credentials, such as `access_token`. The cache and the
//! access log use the same list.

use percent_encoding::percent_decode;

/// A name with one of these words is a secret, such as `access_key` or `accessKey`.
const SECRET_WORDS: [&str; 21] = [
    "accesskey",
    "apikey",
    "auth",
    "authkey",
    "authorization",
    "credential",
    "hdnea",
    "hdnts",
    "hmac",
    "jwt",
    "key",
    "md5",
    "passkey",
    "passwd",
    "password",
    "secret",
    "session",
    "sig",
    "sign",
    "signature",
    "token",
];

/// Longer words are also found without a separator, as in `sessionid`. Shorter ones would match
/// `author` and `keyword`.
const MAX_SHORT_WORD: usize = 4;

/// `name` is percent-encoded.
pub fn is_secret_parameter(name: &[u8]) -> bool {
    let words = split_words(name);
    let joined = words.concat();
    // Match OAuth's `code` only as a whole name: as a word, it would match `country_code`.
    if joined == "code" {
        return true;
    }
    SECRET_WORDS.iter().any(|secret| {
        if secret.len() > MAX_SHORT_WORD {
            return joined.contains(secret);
        }
        joined == *secret || words.iter().any(|word| word == secret)
    })
}

/// The words in lower case. Punctuation separates them, and so does a capital after a small letter.
fn split_words(name: &[u8]) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut previous = 0_u8;
    for byte in percent_decode(name) {
        let is_next_word = byte.is_ascii_uppercase() && previous.is_ascii_lowercase();
        if (is_next_word || !byte.is_ascii_alphanumeric()) && !word.is_empty() {
            words.push(std::mem::take(&mut word));
        }
        if byte.is_ascii_alphanumeric() {
            word.push(char::from(byte.to_ascii_lowercase()));
        }
        previous = byte;
    }
    words.push(word);
    words
}

/// `target` is a path with an optional query.
pub fn has_secret_parameter(target: &str) -> bool {
    let Some((_, query)) = target.split_once('?') else { return false };
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.any(|(name, _)| is_secret_parameter(name.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_found_by_whole_words() {
        let secrets = "access_key accessKey AWSAccessKeyId auth_key subscription-key apikey sig \
                       user%5Bpassword%5D sessionid X-Amz-Signature code";
        for name in secrets.split(' ') {
            assert!(is_secret_parameter(name.as_bytes()), "{name}");
        }
        for name in ["author", "keyword", "monkey", "design", "country_code", "v", ""] {
            assert!(!is_secret_parameter(name.as_bytes()), "{name}");
        }
    }
}
