//! The primitives of `crypto.subtle`. `src/web/subtle.js` checks the arguments and has the key formats.
//!
//! - here: digests, HMAC, key derivation, random numbers · [`aes`] · [`curves`] · [`hash`] · [`rsa`]
//!
//! No key stays in native memory. `None` reaches the script as `undefined`, which means that the operation failed.

mod aes;
mod curves;
mod hash;
mod rsa;

use std::num::NonZeroU32;

use aws_lc_rs::{constant_time, hkdf, hmac, pbkdf2, rand};
use rquickjs::function::Func;
use rquickjs::{Object, Result};

use crate::worker::crypto::hash::Hash;
use crate::worker::text::Octets;

/// Max random or derived bytes in one call.
const MAX_OUTPUT: usize = 65_536;

pub(super) fn define(host: &Object<'_>) -> Result<()> {
    host.set("digest", Func::from(compute_digest))?;
    host.set("hmac", Func::from(compute_hmac))?;
    host.set("hkdf", Func::from(derive_hkdf))?;
    host.set("pbkdf2", Func::from(derive_pbkdf2))?;
    host.set("equal", Func::from(is_equal))?;
    host.set("random", Func::from(generate_random))?;
    aes::define(host)?;
    curves::define(host)?;
    rsa::define(host)
}

fn compute_digest(hash: Hash, data: Octets) -> Octets {
    Octets::copy(hash.digest(&data))
}

fn compute_hmac(hash: Hash, key: Octets, data: Octets) -> Octets {
    Octets::copy(hmac::sign(&hmac::Key::new(hash.hkdf().hmac_algorithm(), &key), &data))
}

fn allocate_output(length: usize) -> Option<Vec<u8>> {
    (length <= MAX_OUTPUT).then(|| vec![0; length])
}

struct Length(usize);

impl hkdf::KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

fn derive_hkdf(
    hash: Hash,
    key: Octets,
    salt: Octets,
    info: Octets,
    length: usize,
) -> Option<Octets> {
    let mut output = allocate_output(length)?;
    let secret = hkdf::Salt::new(hash.hkdf(), &salt).extract(&key);
    secret.expand(&[&info], Length(length)).ok()?.fill(&mut output).ok()?;
    Some(Octets(output))
}

fn derive_pbkdf2(
    hash: Hash,
    key: Octets,
    salt: Octets,
    iterations: u32,
    length: usize,
) -> Option<Octets> {
    let algorithm = match hash {
        Hash::Sha1 => pbkdf2::PBKDF2_HMAC_SHA1,
        Hash::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
        Hash::Sha384 => pbkdf2::PBKDF2_HMAC_SHA384,
        Hash::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
    };
    let mut output = allocate_output(length)?;
    pbkdf2::derive(algorithm, NonZeroU32::new(iterations)?, &salt, &key, &mut output);
    Some(Octets(output))
}

/// Compares in constant time.
fn is_equal(one: Octets, other: Octets) -> bool {
    constant_time::verify_slices_are_equal(&one, &other).is_ok()
}

fn generate_random(length: usize) -> Option<Octets> {
    let mut output = allocate_output(length)?;
    rand::fill(&mut output).ok()?;
    Some(Octets(output))
}
