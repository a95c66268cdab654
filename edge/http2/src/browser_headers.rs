//! A per-thread cache of the parsed headers that describe a browser. Most requests have a dozen of
//! them, with the same few values, and cloning one is cheaper than validating and copying it.
//!
//! # Invariants
//! - Clients share the cache, so it has no header that may hold a secret.

use std::cell::RefCell;

use http::{HeaderName, HeaderValue};

/// Limits of each thread's cache: about 100 kB.
const SLOTS: usize = 256;
const MAX_VALUE_LEN: usize = 256;

type Header = (HeaderName, HeaderValue);

thread_local! {
    static CACHE: RefCell<Vec<Option<Header>>> = RefCell::new(vec![None; SLOTS]);
}

/// `None`: it is another header, or invalid.
pub(crate) fn parse_browser_header(name: &[u8], value: &[u8]) -> Option<Header> {
    if !is_browser_header(name) || value.len() > MAX_VALUE_LEN {
        return None;
    }
    // A collision only costs another parse.
    let sum = value.iter().fold(0_u8, |sum, byte| sum.wrapping_add(*byte));
    let index = (usize::from(sum) + 31 * name.len()) % SLOTS;
    CACHE.with_borrow_mut(|cache| {
        let slot = cache.get_mut(index)?;
        let is_cached = slot.as_ref().is_some_and(|(cached_name, cached_value)| {
            cached_name.as_str().as_bytes() == name && cached_value.as_bytes() == value
        });
        if !is_cached {
            *slot = HeaderName::from_lowercase(name).ok().zip(HeaderValue::from_bytes(value).ok());
        }
        slot.clone()
    })
}

const fn is_browser_header(name: &[u8]) -> bool {
    matches!(
        name,
        b"accept"
            | b"accept-encoding"
            | b"accept-language"
            | b"dnt"
            | b"priority"
            | b"sec-ch-ua"
            | b"sec-ch-ua-mobile"
            | b"sec-ch-ua-platform"
            | b"sec-fetch-dest"
            | b"sec-fetch-mode"
            | b"sec-fetch-site"
            | b"sec-fetch-user"
            | b"upgrade-insecure-requests"
            | b"user-agent"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_one_slot_stay_apart() {
        let rows = [("sec-fetch-dest", "ab"), ("sec-fetch-dest", "ba"), ("sec-fetch-mode", "ba")];
        for (name, value) in rows.into_iter().flat_map(|row| [row; 2]) {
            let parsed = parse_browser_header(name.as_bytes(), value.as_bytes()).unwrap();
            assert_eq!((parsed.0.as_str(), parsed.1.to_str().unwrap()), (name, value));
        }
    }

    #[test]
    fn skips_secret_long_and_invalid_values() {
        assert_eq!(parse_browser_header(b"authorization", b"Bearer a"), None);
        assert_eq!(parse_browser_header(b"accept", &[b'a'; MAX_VALUE_LEN + 1]), None);
        assert_eq!(parse_browser_header(b"accept", b"a\r\nb"), None);
    }
}
