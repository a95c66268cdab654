//! Keys for QUIC tokens and stateless resets, derived from the session ticket secrets. So every
//! core has them, and so does a restarted node if it persists those secrets.
//!
//! - A token proves that a client receives what is sent to its address (RFC 9000 §8.1).
//! - A reset tells a client that its connection is gone (§10.3). Its key is specific to this node:
//!   another node with the same key would end this node's connections for anyone who sends it their
//!   IDs.

use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac::{self, HMAC_SHA256};
use meridian_control_tls::tickets::Ticketer;
use quinn::crypto::{AeadKey, CryptoError, HandshakeTokenKey, HmacKey};

/// Length of a signature.
const SIGNATURE_LEN: usize = 32;

pub(super) struct QuicKeys {
    pub(super) tickets: Arc<Ticketer>,
    /// The name of this node.
    pub(super) node: String,
}

impl QuicKeys {
    fn reset_key(&self) -> hmac::Key {
        let [current, ..] = self.derive_keys(&[b"quic reset ", self.node.as_bytes()]);
        hmac::Key::new(HMAC_SHA256, &current)
    }

    fn derive_keys(&self, purpose: &[&[u8]]) -> [[u8; 32]; 3] {
        self.tickets.derive_keys(purpose).expect("a secret is enough for 255 such keys")
    }
}

impl HmacKey for QuicKeys {
    fn sign(&self, data: &[u8], signature: &mut [u8]) {
        signature.copy_from_slice(hmac::sign(&self.reset_key(), data).as_ref());
    }

    fn signature_len(&self) -> usize {
        SIGNATURE_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        hmac::verify(&self.reset_key(), data, signature).map_err(|_error| CryptoError)
    }
}

impl HandshakeTokenKey for QuicKeys {
    /// `random` differs for each token.
    fn aead_from_hkdf(&self, random: &[u8]) -> Box<dyn AeadKey> {
        let keys = self.derive_keys(&[b"quic token ", random]);
        let keys = keys.iter().filter_map(|key| UnboundKey::new(&AES_256_GCM, key).ok());
        Box::new(TokenKeys(keys.map(LessSafeKey::new).collect()))
    }
}

/// The keys for one token. The first encrypts; all are tried for decryption, because the secrets
/// may have rotated since.
struct TokenKeys(Vec<LessSafeKey>);

/// A fixed nonce is safe, because each key encrypts only one token.
fn zero_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

impl AeadKey for TokenKeys {
    fn seal(&self, data: &mut Vec<u8>, aad: &[u8]) -> Result<(), CryptoError> {
        let current = self.0.first().ok_or(CryptoError)?;
        current
            .seal_in_place_append_tag(zero_nonce(), Aad::from(aad), data)
            .map_err(|_opaque| CryptoError)
    }

    fn open<'a>(&self, data: &'a mut [u8], aad: &[u8]) -> Result<&'a mut [u8], CryptoError> {
        let ciphertext = data.to_vec(); // a failed decryption destroys its input
        for key in &self.0 {
            let mut copy = ciphertext.clone();
            if let Ok(plain) = key.open_in_place(zero_nonce(), Aad::from(aad), &mut copy) {
                let output = data.get_mut(..plain.len()).ok_or(CryptoError)?;
                output.copy_from_slice(plain);
                return Ok(output);
            }
        }
        Err(CryptoError)
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_tls::tickets::TicketKeys;

    use super::*;

    fn keys(secrets: TicketKeys, node: &str) -> QuicKeys {
        QuicKeys { tickets: Arc::new(Ticketer::new(secrets).unwrap()), node: node.to_owned() }
    }

    #[test]
    fn tokens_open_after_a_turn_and_at_other_nodes() {
        let secrets = TicketKeys::random().unwrap();
        let (here, later) = (keys(secrets, "a"), keys(secrets.rotated().unwrap(), "b"));
        let mut token = b"an address".to_vec();
        here.aead_from_hkdf(b"1").seal(&mut token, b"").unwrap();
        let opened = |with: &QuicKeys, random: &[u8]| {
            let mut token = token.clone();
            with.aead_from_hkdf(random).open(&mut token, b"").ok().map(|plain| plain.to_vec())
        };
        assert_eq!(opened(&here, b"1").unwrap(), b"an address");
        assert_eq!(opened(&later, b"1").unwrap(), b"an address");
        assert_eq!(opened(&here, b"2"), None);
        assert_eq!(opened(&keys(TicketKeys::random().unwrap(), "a"), b"1"), None);
    }

    #[test]
    fn resets_are_of_one_node_and_survive_its_restart() {
        let secrets = TicketKeys::random().unwrap();
        let signed = |node| {
            let mut signature = [0; SIGNATURE_LEN];
            keys(secrets, node).sign(b"id", &mut signature);
            signature
        };
        assert_eq!(signed("a"), signed("a"));
        assert_ne!(signed("a"), signed("b"));
        assert!(keys(secrets, "a").verify(b"id", &signed("a")).is_ok());
    }
}
