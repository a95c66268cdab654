//! Password hashes: bcrypt, Argon2, SHA-crypt and MD5-crypt, in the text formats that other
//! programs write.
//!
//! `config` validates which of them a site may use, and how much time and memory each may take.

use argon2::Argon2;
use argon2::password_hash::{Error, PasswordHasher, PasswordVerifier};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use md5::{Digest, Md5};
use sha_crypt::ShaCrypt;

/// Whether `password` matches `hash`. Takes milliseconds; Argon2 also needs much memory.
pub fn verify_password(hash: &str, password: &[u8]) -> bool {
    if hash.starts_with("$2") {
        bcrypt::verify(password, hash).unwrap_or(false)
    } else if hash.starts_with("$argon2") {
        Argon2::default().verify_password(password, hash).is_ok()
    } else if let ["", method @ ("apr1" | "1"), salt, digits] = *hash.split('$').collect::<Vec<_>>()
    {
        let computed = compute_md5_crypt(method, salt.as_bytes(), password);
        verify_slices_are_equal(&computed, digits.as_bytes()).is_ok()
    } else {
        ShaCrypt::default().verify_password(password, hash).is_ok()
    }
}

/// The last part of an MD5-crypt hash. Apache's variant differs only in the name of the method.
fn compute_md5_crypt(method: &str, salt: &[u8], password: &[u8]) -> Vec<u8> {
    const DIGITS: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let digest = |parts: &[&[u8]]| -> [u8; 16] { Md5::digest(parts.concat()).into() };
    let mut input = [password, b"$", method.as_bytes(), b"$", salt].concat();
    input.extend(digest(&[password, salt, password]).iter().cycle().take(password.len()));
    let bits = std::iter::successors(Some(password.len()), |rest| Some(rest >> 1));
    let first = password.first().copied().unwrap_or_default();
    input.extend(
        bits.take_while(|rest| *rest > 0).map(|rest| if rest & 1 == 1 { 0 } else { first }),
    );
    let mut hash = digest(&[&input]);
    for round in 0..1_000 {
        let (start, end) =
            if round % 2 == 1 { (password, &hash[..]) } else { (&hash[..], password) };
        let unless_multiple = |of: i32, part| if round % of == 0 { &[][..] } else { part };
        hash = digest(&[start, unless_multiple(3, salt), unless_multiple(7, password), end]);
    }
    let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = hash;
    let groups = [[a, g, m], [b, h, n], [c, i, o], [d, j, p], [e, k, f], [0, 0, l]];
    let sextets = groups.into_iter().flat_map(|[high, middle, low]| {
        [low, low >> 6 | middle << 2, middle >> 4 | high << 4, high >> 2]
    });
    sextets.take(22).filter_map(|sextet| DIGITS.get(usize::from(sextet & 63)).copied()).collect()
}

/// A new hash for `password`: Argon2id, with 19 MiB and two passes.
///
/// # Errors
/// If the system has no random numbers.
pub fn hash_password(password: &[u8]) -> Result<String, Error> {
    Argon2::default().hash_password(password).map(|hash| hash.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As `htpasswd`, `mkpasswd` and `argon2` write them, for "geheim".
    const WRITTEN: [&str; 8] = [
        "$apr1$abcdefgh$bw9gEObk10asetVLiysIZ0",
        "$1$abcdefgh$eKehL.s8tG6zTf8hBtmEF.",
        "$2y$05$abcdefghijklmnopqrstuuVWu8RjbNovPZWAMRdd7iqaaG0mI53Uu",
        "$2b$04$abcdefghijklmnopqrstuuPWRtT5yx7FBi4dcf6ROhboeNunUrLQ.",
        "$5$rounds=1000$saltsalt$TWdBOWiYhmVJkQgbrDSNb2rxBkKSiutz24Rm5ti0vID",
        "$6$abcdefgh$msgktWxVAbjjh3X7lA5LaM7dS/ZfABJL6T4qcRsnjcOTj0kptUvZcrvrXIoO5fgPA9xz6UnF2To2Y7jGc/IZY/",
        "$argon2id$v=19$m=64,t=1,p=2$14puOXofecST7QQWN+y+og$HAWtur3Ow90o3kfge/vPOuSnxZKEbHUcjp1/mdfhL74",
        "$argon2i$v=19$m=64,t=1,p=1$c2FsdHNhbHQ$BhXHDX1ilayV1Kf7hmb0fQ",
    ];

    #[test]
    fn reads_hashes_of_other_programs() {
        for hash in WRITTEN {
            assert!(verify_password(hash, b"geheim"), "{hash}");
            assert!(!verify_password(hash, b"geheim ") && !verify_password(hash, b""), "{hash}");
        }
    }

    #[test]
    fn broken_hashes_fit_nothing() {
        for hash in WRITTEN.iter().flat_map(|hash| [&hash[..0], &hash[..7], &hash[..30]]) {
            assert!(!verify_password(hash, b"geheim") && !verify_password(hash, b""), "{hash}");
        }
    }

    #[test]
    fn makes_hashes_that_differ() {
        let (one, other) = (hash_password(b"geheim").unwrap(), hash_password(b"geheim").unwrap());
        assert!(one != other && one.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{one}");
        assert!(verify_password(&one, b"geheim") && !verify_password(&one, b"Geheim"));
    }
}
