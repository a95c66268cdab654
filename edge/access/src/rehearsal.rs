//! The token for an outage rehearsal: `EXPIRES.MAC`, valid for one site.

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

fn format_claim(site: &str, expires: u64) -> String {
    format!("outage rehearsal\n{expires}\n{site}")
}

/// Creates a token for `site` that is valid until `expires`, in Unix seconds.
pub fn sign_token(key: &[u8], site: &str, expires: u64) -> String {
    let mac = hmac::sign(&hmac::Key::new(HMAC_SHA256, key), format_claim(site, expires).as_bytes());
    format!("{expires}.{}", URL_SAFE_NO_PAD.encode(mac))
}

/// The seconds for which `token` remains valid. `None`: it is forged, expired or for another site.
pub fn verify_token(key: &[u8], site: &str, token: &[u8], now: u64) -> Option<u64> {
    let (expires, mac) = str::from_utf8(token).ok()?.split_once('.')?;
    let expires = expires.parse().ok()?;
    let mac = URL_SAFE_NO_PAD.decode(mac).ok()?;
    let key = hmac::Key::new(HMAC_SHA256, key);
    hmac::verify(&key, format_claim(site, expires).as_bytes(), &mac).ok()?;
    expires.checked_sub(now).filter(|left| *left > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_bound_to_key_site_and_time() {
        let mark = sign_token(b"key", "shop", 1_000);
        assert_eq!(verify_token(b"key", "shop", mark.as_bytes(), 999), Some(1));
        assert_eq!(verify_token(b"key", "shop", mark.as_bytes(), 1_000), None);
        assert_eq!(verify_token(b"key", "blog", mark.as_bytes(), 0), None);
        assert_eq!(verify_token(b"other", "shop", mark.as_bytes(), 0), None);
        for at in 0..mark.len() {
            let mut changed = mark.clone().into_bytes();
            changed[at] ^= 2;
            assert_eq!(verify_token(b"key", "shop", &changed, 0), None, "{at}");
            assert_eq!(verify_token(b"key", "shop", &changed[..at], 0), None, "{at}");
        }
    }
}
