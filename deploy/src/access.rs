//! `meridian sign` and `meridian password`: what rules with `signed` and `passwords` take.

use std::io::{self, IsTerminal, Read};
use std::path::Path;
use std::time::Duration;

use ::console::Term;
use http::Uri;
use meridian_config::network::Network;
use meridian_config::signed_path::split_token;
use meridian_control_node::sys::wall;
use meridian_control_node::tokens::read_secret;
use meridian_control_wire::edge_admin::{SignatureRequest, SignatureView};
use meridian_edge_access::basic_auth::hash;
use meridian_edge_access::signature::in_path::{add_signature, check_directory};
use meridian_edge_access::signature::{Grant, sign as signature, extract_from_query};
use serde::Serialize;

use crate::cli::access::{PasswordArgs, SignArgs};
use crate::cli::target::TargetArgs;
use crate::client::Client;
use crate::error::{CommandError, chain};
use crate::output::{Format, notice, write_result, write_text};
use crate::run::runtime;
use crate::target::Target;
use crate::typed;

/// The shortest key, as for `signed.keys`: clients with a signed URL can guess a shorter one.
const SHORTEST_KEY: usize = 32;
/// The longest password, as edges take it.
const LONGEST_PASSWORD: u64 = 512;

/// Time limit for the answer of an edge.
const ASK: Duration = Duration::from_secs(2);

/// A signed URL, or a cookie.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Signed {
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    set_cookie: Option<String>,
    /// In seconds since 1970.
    expires: u64,
}

/// Signs a URL.
pub(crate) fn sign(args: &SignArgs) -> Result<(), CommandError> {
    let (url, order) = build_order(args, (wall() + args.expires.get()).as_secs())?;
    let signature = match &args.key {
        Some(file) => by_key(&key_in(file)?, url.path(), &order),
        None => by_edge(&args.target, &order)?,
    };
    if let Some(directory) = order.in_path.as_ref().filter(|_| !args.target.json) {
        notice(&format!("This link opens everything in {directory}"));
    }
    write_result(
        &signed(args, &signature, &url, order.expires),
        Format::of(args.target.json),
        |made| made.url.iter().chain(&made.set_cookie).cloned().collect(),
    )
}

/// The URL without an earlier signature in its path, and what to sign.
fn build_order(args: &SignArgs, expires: u64) -> Result<(Uri, SignatureRequest), CommandError> {
    let mut text = typed::url(&args.url).map_err(CommandError::Usage)?;
    let wrong = |error| CommandError::Usage(format!("{}: is not a URL: {error}", args.url));
    let mut url: Uri = text.parse().map_err(wrong)?;
    if let Some((_, path)) = split_token(url.path()) {
        text = text.replacen(url.path(), path, 1);
        url = text.parse().map_err(wrong)?;
    }
    let own_directory = url.path().trim_end_matches(|last| last != '/');
    let in_path =
        args.in_path.as_ref().map(|named| named.as_deref().unwrap_or(own_directory).to_owned());
    if let Some(directory) = &in_path {
        check_directory(directory, url.path()).map_err(CommandError::Usage)?;
    }
    let address = args.address.map(in_short);
    Ok((url, SignatureRequest { url: text, expires, address, prefix: args.prefix, in_path }))
}

fn key_in(file: &Path) -> Result<String, CommandError> {
    let wrong = |rule: String| CommandError::Usage(format!("{}: {rule}", file.display()));
    let key = read_secret(file).map_err(wrong)?;
    if key.len() < SHORTEST_KEY {
        let rule = "must have at least 32 characters: `openssl rand -hex 32` generates a key";
        return Err(wrong(rule.to_owned()));
    }
    Ok(key)
}

fn by_key(key: &str, path: &str, order: &SignatureRequest) -> SignatureView {
    let SignatureRequest { expires, address, prefix, in_path, .. } = order;
    let (is_prefix, expires, address) =
        (*prefix || in_path.is_some(), *expires, address.as_deref());
    let signature = signature(
        key,
        &Grant { path: in_path.as_deref().unwrap_or(path), is_prefix, expires, address },
    );
    let path = in_path.is_some().then(|| add_signature(&signature, path));
    SignatureView { signature, parameter: "signature".to_owned(), cookie: None, path }
}

/// An edge signs with the key of the site's rule, which does not leave it.
fn by_edge(args: &TargetArgs, order: &SignatureRequest) -> Result<SignatureView, CommandError> {
    let target = Target::find(args)?;
    runtime(1)?.block_on(async {
        let mut last = CommandError::Failed("the cluster has no edge".to_owned());
        for edge in target.edges().await? {
            let client = Client::of_edge(&edge.admin, target.edge_token())?.within(ASK);
            match client.post("/v1/signatures", order).await {
                Ok(signature) => return Ok(signature),
                Err(error) if error.is_missing() => {
                    let hint = "--key must name a file that contains a key";
                    return Err(CommandError::Usage(format!("{}; {hint}", chain(&error))));
                }
                Err(error) => last = error.into(),
            }
        }
        Err(last)
    })
}

/// The URL or the cookie with a signature.
fn signed(args: &SignArgs, signature: &SignatureView, url: &Uri, expires: u64) -> Signed {
    let SignatureView { signature, parameter, cookie, path: signed_path } = signature;
    let path = url.path();
    if args.cookie {
        let name = args.name.as_ref().or(cookie.as_ref()).unwrap_or(parameter);
        let secure = if url.scheme_str() == Some("https") { "; Secure" } else { "" };
        let lifetime = args.expires.get().as_secs();
        let cookie = format!(
            "{name}={signature}; Path={path}; Max-Age={lifetime}; HttpOnly; SameSite=Lax{secure}"
        );
        return Signed { url: None, set_cookie: Some(cookie), expires };
    }
    let name = args.name.as_ref().unwrap_or(parameter);
    let query = url.query().filter(|query| !query.is_empty());
    let query = query.and_then(|query| {
        extract_from_query(query, name).map_or(Some(query.to_owned()), |(_before, rest)| rest)
    });
    let target = match (signed_path, query) {
        (Some(path), Some(query)) => format!("{path}?{query}"),
        (Some(path), None) => path.clone(),
        (None, Some(query)) => format!("{path}?{query}&{name}={signature}"),
        (None, None) => format!("{path}?{name}={signature}"),
    };
    let origin =
        url.scheme_str().zip(url.authority()).map(|(scheme, host)| format!("{scheme}://{host}"));
    let url = format!("{}{target}", origin.unwrap_or_default());
    Signed { url: Some(url), set_cookie: None, expires }
}

/// A network of one address as that address.
fn in_short(network: Network) -> String {
    let text = network.to_string();
    let address = text.split('/').next().unwrap_or_default();
    if address.parse() == Ok(network) { address.to_owned() } else { text }
}

/// Prints the hash of a password.
pub(crate) fn password(args: &PasswordArgs) -> Result<(), CommandError> {
    let wrong = |rule: &str| Err(CommandError::Usage(rule.to_owned()));
    if args.user.as_ref().is_some_and(|user| user.is_empty() || user.contains([':', '\n', '\r'])) {
        return wrong("a user name must not be empty or contain ':'");
    }
    let password = typed_password().map_err(|source| CommandError::System {
        what: "read the password from standard input",
        source,
    })?;
    if password.is_empty() {
        return wrong("the password is empty: it is read from standard input");
    }
    if password.len() as u64 > LONGEST_PASSWORD {
        return wrong("the password is longer than 512 bytes");
    }
    let hash = hash::hash_password(password.as_bytes())
        .map_err(|error| CommandError::Failed(format!("cannot hash the password: {error}")))?;
    match &args.user {
        Some(user) => write_text(&format!("{user}:{hash}")),
        None => write_text(&hash),
    }
}

/// The first line of standard input, which a terminal does not show.
fn typed_password() -> io::Result<String> {
    if io::stdin().is_terminal() {
        notice("Password:");
        return Term::stderr().read_secure_line();
    }
    let mut text = String::new();
    io::stdin().lock().take(LONGEST_PASSWORD + 3).read_to_string(&mut text)?;
    let line = text.trim_start_matches('\u{feff}').split(['\r', '\n']).next();
    Ok(line.unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};

    const KEY: &str = "0123456789abcdef0123456789abcdef";

    fn made(line: &str) -> Signed {
        let words = ["meridian", "sign"].into_iter().chain(line.split(' '));
        let Command::Sign(args) = Cli::try_parse_from(words).unwrap().command else {
            panic!("{line}")
        };
        let (url, order) = build_order(&args, 1_893_456_000).unwrap();
        signed(&args, &by_key(KEY, url.path(), &order), &url, order.expires)
    }

    #[test]
    fn urls_keep_what_they_have() {
        let mac = "expires=1893456000~mac=118aa9add21b576f0a4d7452ee71b176ba97976b12ee8190a774ff37796d7427";
        let rows = [
            ("/film/1.mp4", "/film/1.mp4?signature="),
            (
                "https://a.example:8443/film/1.mp4?b=1&a",
                "https://a.example:8443/film/1.mp4?b=1&a&signature=",
            ),
            ("/film/1.mp4?signature=old&a", "/film/1.mp4?a&signature="),
            ("/film/1.mp4? --name s", "/film/1.mp4?s="),
        ];
        for (line, want) in rows {
            assert_eq!(made(line).url, Some(format!("{want}{mac}")), "{line}");
        }
    }

    #[test]
    fn a_signature_in_the_path_replaces_earlier_ones() {
        let link = made("https://a.example/film/1/a.m3u8?q&signature=old --in-path").url.unwrap();
        assert!(link.starts_with("https://a.example/_signed/"), "{link}");
        assert!(link.ends_with("/film/1/a.m3u8?q"), "{link}");
        assert_eq!(made(&format!("{link} --in-path=/film/1/")).url, Some(link));
    }

    #[test]
    fn cookies_reach_what_they_are_for() {
        let line = "https://a.example/film/1/ --prefix --cookie --expires 2m --name film";
        let cookie = made(line).set_cookie.unwrap();
        assert!(
            cookie.starts_with("film=expires=1893456000~prefix=/film/1/~mac=09bd97d6"),
            "{cookie}"
        );
        assert!(cookie.ends_with("; Path=/film/1/; Max-Age=120; HttpOnly; SameSite=Lax; Secure"));
    }

    #[test]
    fn addresses_are_written_in_short() {
        for (line, want) in [("192.0.2.7", "192.0.2.7"), ("2001:db8::/32", "2001:db8::/32")] {
            assert_eq!(in_short(line.parse().unwrap()), want);
        }
    }
}
