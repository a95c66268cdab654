//! Session tickets that every core, edge and process can decrypt.
//!
//! All edges have the same three secrets. The current one encrypts tickets; the next one is
//! distributed before it encrypts any; the previous one still decrypts. Each process derives its
//! own key from a secret, so that two processes never use the same nonce with one key.

use std::fmt;
use std::time::Duration;

use arc_swap::ArcSwap;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Prk, Salt};
use aws_lc_rs::rand;
use rustls::server::ProducesTickets;

use crate::error::TlsError;

/// How long a secret is the current one. A ticket can be decrypted for one to two such periods.
pub const ROTATION_PERIOD: Duration = Duration::from_hours(6);

/// Length of the plaintext id of a secret.
const KEY_ID_LEN: usize = 8;
/// Length of the plaintext id of the process that encrypted a ticket.
const PROCESS_ID_LEN: usize = 16;
const HEADER_LEN: usize = KEY_ID_LEN + PROCESS_ID_LEN + NONCE_LEN;

/// The three ticket secrets that all edges share.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TicketKeys {
    /// Encrypts tickets after the next rotation.
    pub next: [u8; 32],
    /// Encrypts tickets now.
    pub current: [u8; 32],
    /// The previous key, which now only decrypts.
    pub previous: [u8; 32],
}

impl TicketKeys {
    /// Generates random secrets, which no other process knows.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn random() -> Result<Self, TlsError> {
        Ok(Self { next: random()?, current: random()?, previous: random()? })
    }

    /// The secrets after a rotation: the next one becomes the current one.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn rotated(self) -> Result<Self, TlsError> {
        Ok(Self { next: random()?, current: self.next, previous: self.current })
    }
}

impl fmt::Debug for TicketKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketKeys(..)") // not for logs
    }
}

/// Encrypts and decrypts session tickets.
pub struct Ticketer {
    process: [u8; PROCESS_ID_LEN],
    keys: ArcSwap<[RootKey; 3]>,
}

impl Ticketer {
    /// Creates a ticketer with these secrets and a random process ID.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn new(secrets: TicketKeys) -> Result<Self, TlsError> {
        Ok(Self { process: random()?, keys: ArcSwap::from_pointee(RootKey::derive_all(secrets)?) })
    }

    /// Uses `secrets` from now on.
    ///
    /// # Errors
    /// If no keys can be derived.
    pub fn set_keys(&self, secrets: TicketKeys) -> Result<(), TlsError> {
        self.keys.store(RootKey::derive_all(secrets)?.into());
        Ok(())
    }

    /// Derives keys for another `purpose` from the current, next and previous secret. They rotate
    /// with the ticket keys.
    ///
    /// # Errors
    /// If no keys can be derived.
    pub fn derive_keys(&self, purpose: &[&[u8]]) -> Result<[[u8; 32]; 3], TlsError> {
        let derived = |root: &RootKey| -> Result<[u8; 32], Unspecified> {
            let mut key = [0; 32];
            root.secret.expand(purpose, Length(32))?.fill(&mut key)?;
            Ok(key)
        };
        let keys = self.keys.load();
        let [current, next, previous] = &**keys;
        let all = || Ok([derived(current)?, derived(next)?, derived(previous)?]);
        all().map_err(|Unspecified| rng_error())
    }

    fn encrypt_ticket(&self, plain: &[u8]) -> Result<Vec<u8>, Unspecified> {
        let keys = self.keys.load();
        let [current, ..] = &**keys;
        let nonce: [u8; NONCE_LEN] = random_bytes()?;
        let mut ticket = [&current.id, &self.process[..], &nonce, plain].concat();
        let (header, ciphertext) = ticket.split_at_mut(HEADER_LEN);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let key = current.process_key(&self.process)?;
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(&header), ciphertext)?;
        ticket.extend_from_slice(tag.as_ref());
        Ok(ticket)
    }

    fn decrypt_ticket(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let (header, ciphertext) = ticket.split_at_checked(HEADER_LEN)?;
        let (secret, rest) = header.split_at_checked(KEY_ID_LEN)?;
        let (process, nonce) = rest.split_at_checked(PROCESS_ID_LEN)?;
        let key =
            self.keys.load().iter().find(|root| root.id == secret)?.process_key(process).ok()?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut plain = ciphertext.to_vec();
        let length = key.open_in_place(nonce, Aad::from(header), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }
}

impl ProducesTickets for Ticketer {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        u32::try_from(2 * ROTATION_PERIOD.as_secs()).unwrap_or(u32::MAX)
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        self.encrypt_ticket(plain).ok() // without a ticket the client's next handshake is a full one
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        self.decrypt_ticket(ticket)
    }
}

impl fmt::Debug for Ticketer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ticketer(..)") // not for logs
    }
}

/// A secret from which the keys of all processes are derived.
struct RootKey {
    id: [u8; KEY_ID_LEN],
    secret: Prk,
}

impl RootKey {
    /// Derives the root keys in the order current, next, previous. The first one encrypts.
    fn derive_all(secrets: TicketKeys) -> Result<[Self; 3], TlsError> {
        let derive = |secret| Self::derive(secret).map_err(|Unspecified| rng_error());
        Ok([derive(secrets.current)?, derive(secrets.next)?, derive(secrets.previous)?])
    }

    fn derive(secret: [u8; 32]) -> Result<Self, Unspecified> {
        let secret = Salt::new(HKDF_SHA256, &[]).extract(&secret);
        let mut id = [0; KEY_ID_LEN];
        secret.expand(&[b"id"], Length(KEY_ID_LEN))?.fill(&mut id)?;
        Ok(Self { id, secret })
    }

    fn process_key(&self, process: &[u8]) -> Result<LessSafeKey, Unspecified> {
        let info = [b"key", process];
        Ok(LessSafeKey::new(UnboundKey::from(self.secret.expand(&info, &AES_256_GCM)?)))
    }
}

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

fn random_bytes<const N: usize>() -> Result<[u8; N], Unspecified> {
    let mut bytes = [0; N];
    rand::fill(&mut bytes)?;
    Ok(bytes)
}

fn random<const N: usize>() -> Result<[u8; N], TlsError> {
    random_bytes().map_err(|Unspecified| rng_error())
}

fn rng_error() -> TlsError {
    TlsError::Tls(rustls::Error::FailedToGetRandomBytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secrets(next: u8) -> TicketKeys {
        TicketKeys { next: [next; 32], current: [next - 1; 32], previous: [next - 2; 32] }
    }

    #[test]
    fn every_process_opens_a_ticket_until_its_secret_is_gone() {
        let (here, there) =
            (Ticketer::new(secrets(2)).unwrap(), Ticketer::new(secrets(3)).unwrap());
        let ticket = here.encrypt_ticket(b"session").unwrap();
        assert_eq!(there.decrypt_ticket(&ticket).unwrap(), b"session");
        there.set_keys(secrets(4)).unwrap();
        assert_eq!(there.decrypt_ticket(&ticket), None);
    }

    #[test]
    fn a_new_secret_opens_everywhere_before_it_seals() {
        let before = TicketKeys::random().unwrap();
        let turned = Ticketer::new(before.rotated().unwrap()).unwrap();
        let not_yet = Ticketer::new(before).unwrap();
        assert!(not_yet.decrypt_ticket(&turned.encrypt_ticket(b"session").unwrap()).is_some());
    }

    #[test]
    fn keys_for_other_purposes_turn_with_those_of_tickets() {
        let (before, after) =
            (Ticketer::new(secrets(2)).unwrap(), Ticketer::new(secrets(3)).unwrap());
        let [present, next, _] = before.derive_keys(&[b"a"]).unwrap();
        let [turned, _, last] = after.derive_keys(&[b"a"]).unwrap();
        assert!(turned == next && last == present && present != next);
        assert_ne!(before.derive_keys(&[b"b"]).unwrap()[0], present);
    }

    #[test]
    fn refuses_changed_and_cut_tickets() {
        let tickets = Ticketer::new(secrets(2)).unwrap();
        let ticket = tickets.encrypt_ticket(b"session").unwrap();
        for at in 0..ticket.len() {
            let mut changed = ticket.clone();
            changed[at] ^= 1;
            assert_eq!(tickets.decrypt_ticket(&changed), None, "byte {at}");
            assert_eq!(tickets.decrypt_ticket(&ticket[..at]), None, "cut at {at}");
        }
    }
}
