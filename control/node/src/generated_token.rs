//! The token that a node generates for its own account, and how commands find it.
//!
//! A 401 names the token's file in [`TOKEN_FILE`]. Only the node's account and root can read it.
//!
//! # Invariants
//! - A secret begins with the port of its listener, and is sent only to that port on loopback. So a
//!   listener cannot get another secret by naming its file.

use std::ffi::OsStr;
use std::fs::DirBuilder;
use std::io;
use std::net::IpAddr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use http::{HeaderMap, HeaderName, HeaderValue};
use meridian_config::atomic_file::{OWNER_ONLY, write_atomically};
use meridian_config::hex;
use meridian_config::shared::{Scope, Token};

use crate::tokens::{GENERATED, read_secret};

/// The header of a 401 with the path of the generated token.
pub const TOKEN_FILE: HeaderName = HeaderName::from_static("meridian-token-file");

/// The token in `dir` for the listener at `port`. It is created unless it exists, so it survives a
/// restart. Blocks.
///
/// # Errors
/// If it cannot be written.
pub fn ensure_token(dir: &Path, port: u16) -> io::Result<Token> {
    let file = std::path::absolute(dir)?.join(port.to_string());
    if read_for_port(&file, port).is_none() {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let random: [u8; 32] = rand::random();
        let secret = format!("{}{}\n", format_prefix(port), hex::encode(&random));
        write_atomically(&file, secret.as_bytes(), OWNER_ONLY)?;
    }
    let scopes = vec![Scope::Read, Scope::Purge, Scope::Publish, Scope::Config, Scope::Operate];
    Ok(Token { name: GENERATED.to_owned(), scopes, sites: None, file })
}

/// The header for a 401 of a node whose generated token is in `file`, if it has one.
pub fn name_token_file(file: Option<&Path>) -> Option<(HeaderName, HeaderValue)> {
    Some((TOKEN_FILE, HeaderValue::from_bytes(file?.as_os_str().as_bytes()).ok()?))
}

/// The secret that the 401 with these `headers` names, if the listener at `address` (`host:port`)
/// may have it, and this account can read it. Blocks.
pub fn read_named_token(address: &str, headers: &HeaderMap) -> Option<String> {
    let (host, port) = address.rsplit_once(':')?;
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>().map(|ip| ip.to_canonical());
    if host != "localhost" && !ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified()) {
        return None;
    }
    let file = Path::new(OsStr::from_bytes(headers.get(TOKEN_FILE)?.as_bytes()));
    read_for_port(file, port.parse().ok()?)
}

fn read_for_port(file: &Path, port: u16) -> Option<String> {
    if !file.is_file() {
        return None; // reading a pipe would block
    }
    read_secret(file).ok().filter(|secret| secret.starts_with(&format_prefix(port)))
}

fn format_prefix(port: u16) -> String {
    format!("meridian-{port}-")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use http::HeaderMap;

    use super::{ensure_token, name_token_file, read_named_token};

    #[test]
    fn a_listener_gets_only_its_own_token() {
        let dir = tempfile::tempdir().unwrap();
        let own = ensure_token(dir.path(), 9081).unwrap().file;
        let other = dir.path().join("token");
        std::fs::write(&other, "the-token-of-the-cluster").unwrap();
        let rows: [(&str, &Path, bool); 8] = [
            ("127.0.0.1:9081", &own, true),
            ("localhost:9081", &own, true),
            ("[::1]:9081", &own, true),
            ("127.0.0.1:908", &own, false),
            ("192.0.2.1:9081", &own, false),
            ("edge.example:9081", &own, false),
            ("127.0.0.1:9081", &other, false),
            ("127.0.0.1:9081", dir.path(), false),
        ];
        for (address, file, is_sent) in rows {
            let headers = HeaderMap::from_iter(name_token_file(Some(file)));
            assert_eq!(
                read_named_token(address, &headers).is_some(),
                is_sent,
                "{address} {file:?}"
            );
        }
    }
}
