//! AES in the modes CBC, CTR, GCM and KW.
//!
//! The library's GCM takes only IVs of 96 bits and whole tags. [`Gcm`] composes the other sizes from the library's
//! primitives, as in NIST SP 800-38D, because IVs of 128 bits are common.

use aws_lc_rs::aead::{self, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::cipher::{
    self, DecryptionContext, EncryptingKey, EncryptionContext, PaddedBlockDecryptingKey,
    PaddedBlockEncryptingKey, UnboundCipherKey,
};
use aws_lc_rs::constant_time;
use aws_lc_rs::key_wrap::{self, AesKek, KeyWrap};
use rquickjs::function::Func;
use rquickjs::{Object, Result};

use crate::worker::text::Octets;

const BLOCK: usize = 16;
const GCM_COUNTER_BITS: u32 = 32;

pub(super) fn define(host: &Object<'_>) -> Result<()> {
    host.set("encryptCbc", Func::from(encrypt_cbc))?;
    host.set("decryptCbc", Func::from(decrypt_cbc))?;
    host.set("applyCtr", Func::from(apply_ctr))?;
    host.set("encryptGcm", Func::from(encrypt_gcm))?;
    host.set("decryptGcm", Func::from(decrypt_gcm))?;
    host.set("encryptKw", Func::from(wrap_key))?;
    host.set("decryptKw", Func::from(unwrap_key))
}

fn load_key(key: &[u8]) -> Option<UnboundCipherKey> {
    let algorithm = match key.len() {
        16 => &cipher::AES_128,
        24 => &cipher::AES_192,
        _ => &cipher::AES_256,
    };
    UnboundCipherKey::new(algorithm, key).ok()
}

fn read_block(bytes: &[u8]) -> Option<u128> {
    bytes.try_into().ok().map(u128::from_be_bytes)
}

fn encrypt_cbc(key: Octets, mut data: Octets, iv: Octets) -> Option<Octets> {
    let key = PaddedBlockEncryptingKey::cbc_pkcs7(load_key(&key)?).ok()?;
    key.less_safe_encrypt(&mut data.0, EncryptionContext::Iv128((&*iv).try_into().ok()?)).ok()?;
    Some(data)
}

fn decrypt_cbc(key: Octets, mut data: Octets, iv: Octets) -> Option<Octets> {
    let key = PaddedBlockDecryptingKey::cbc_pkcs7(load_key(&key)?).ok()?;
    let context = DecryptionContext::Iv128((&*iv).try_into().ok()?);
    key.decrypt(&mut data.0, context).ok().map(Octets::copy)
}

fn apply_ctr(key: Octets, mut data: Octets, counter: Octets, bits: u32) -> Option<Octets> {
    apply_keystream(&key, &mut data.0, read_block(&counter)?, bits)?;
    Some(data)
}

/// Only the last `bits` of `counter` are incremented, and wrap around. Fails if a counter would be
/// used twice.
fn apply_keystream(key: &[u8], data: &mut [u8], counter: u128, bits: u32) -> Option<()> {
    let mask = u128::MAX.checked_shr(u128::BITS.checked_sub(bits)?)?;
    let bytes_through = |block: u128| {
        usize::try_from(block).unwrap_or(usize::MAX).saturating_add(1).saturating_mul(BLOCK)
    };
    if data.len() > bytes_through(mask) {
        return None;
    }
    let (before, after) = data.split_at_mut(data.len().min(bytes_through(!counter & mask)));
    let key = EncryptingKey::ctr(load_key(key)?).ok()?;
    for (part, counter) in [(before, counter), (after, counter & !mask)] {
        key.less_safe_encrypt(part, EncryptionContext::Iv128(counter.to_be_bytes().into())).ok()?;
    }
    Some(())
}

struct Gcm {
    key: Octets,
    aead: LessSafeKey,
}

impl Gcm {
    fn new(key: Octets) -> Option<Self> {
        let algorithm = match key.len() {
            16 => &aead::AES_128_GCM,
            24 => &aead::AES_192_GCM,
            _ => &aead::AES_256_GCM,
        };
        Some(Self { aead: LessSafeKey::new(UnboundKey::new(algorithm, &key).ok()?), key })
    }

    /// Encrypts or decrypts with the counters after `first`. The block of `first` itself masks the tag.
    fn apply(&self, first: u128, data: &[u8]) -> Option<(u128, Vec<u8>)> {
        let mut mask = [&[0; BLOCK], data].concat();
        apply_keystream(&self.key, &mut mask, first, GCM_COUNTER_BITS)?;
        let output = mask.split_off(BLOCK);
        Some((read_block(&mask)?, output))
    }

    /// GHASH is the unmasked tag of the message that encrypts to `ciphertext`. That tag never leaves this function.
    fn ghash(&self, aad: &[u8], ciphertext: &[u8]) -> Option<u128> {
        let (mask, mut message) = self.apply(1, ciphertext)?;
        let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
        let tag = self.aead.seal_in_place_separate_tag(nonce, Aad::from(aad), &mut message).ok()?;
        Some(read_block(tag.as_ref())? ^ mask)
    }

    fn first_counter(&self, iv: &[u8]) -> Option<u128> {
        match iv.len() {
            0 => None,
            NONCE_LEN => read_block(&[iv, &[0, 0, 0, 1]].concat()),
            _ => self.ghash(&[], iv),
        }
    }
}

fn encrypt_gcm(
    key: Octets,
    mut data: Octets,
    iv: Octets,
    aad: Octets,
    tag_length: usize,
) -> Option<Octets> {
    let gcm = Gcm::new(key)?;
    if let (Ok(nonce), BLOCK) = (Nonce::try_assume_unique_for_key(&iv), tag_length) {
        gcm.aead.seal_in_place_append_tag(nonce, Aad::from(&*aad), &mut data.0).ok()?;
        return Some(data);
    }
    let (mask, mut output) = gcm.apply(gcm.first_counter(&iv)?, &data)?;
    let tag = (gcm.ghash(&aad, &output)? ^ mask).to_be_bytes();
    output.extend(tag.get(..tag_length)?);
    Some(Octets(output))
}

fn decrypt_gcm(
    key: Octets,
    mut data: Octets,
    iv: Octets,
    aad: Octets,
    tag_length: usize,
) -> Option<Octets> {
    let gcm = Gcm::new(key)?;
    if let (Ok(nonce), BLOCK) = (Nonce::try_assume_unique_for_key(&iv), tag_length) {
        return gcm.aead.open_in_place(nonce, Aad::from(&*aad), &mut data.0).ok().map(Octets::copy);
    }
    let (ciphertext, tag) = data.split_at(data.len().checked_sub(tag_length)?);
    let (mask, output) = gcm.apply(gcm.first_counter(&iv)?, ciphertext)?;
    let expected = (gcm.ghash(&aad, ciphertext)? ^ mask).to_be_bytes();
    constant_time::verify_slices_are_equal(expected.get(..tag_length)?, tag).ok()?;
    Some(Octets(output))
}

fn load_wrapping_key(key: &[u8]) -> Option<AesKek> {
    AesKek::new(if key.len() == 16 { &key_wrap::AES_128 } else { &key_wrap::AES_256 }, key).ok()
}

fn wrap_key(key: Octets, data: Octets) -> Option<Octets> {
    load_wrapping_key(&key)?.wrap(&data, &mut vec![0; data.len() + 8]).ok().map(Octets::copy)
}

fn unwrap_key(key: Octets, data: Octets) -> Option<Octets> {
    let mut output = vec![0; data.len().checked_sub(8)?];
    load_wrapping_key(&key)?.unwrap(&data, &mut output).ok().map(Octets::copy)
}
