//! `meridian sign`: creates a link or a cookie for a rule with `signed`.

use std::path::Path;
use std::time::Duration;

use http::Uri;
use meridian_config::network::Network;
use meridian_config::signed_path::split_token;
use meridian_control_node::sys::wall;
use meridian_control_node::tokens::read_secret;
use meridian_control_wire::edge_admin::{SignatureRequest, SignatureView};
use meridian_edge_access::signature::in_path::{add_signature, check_directory};
use meridian_edge_access::signature::{
    Grant, extract_from_query, remove_parameter, sign as signature,
};
use meridian_report::url_input;
use meridian_support::args::TargetArgs;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::runtime::runtime;
use meridian_support::target::Target;
use serde::Serialize;

use crate::cli::access::SignArgs;

/// Min key length, as for `signed.keys`: a client with a signed URL could brute-force a shorter
/// key.
const MIN_KEY_LEN: usize = 32;

const EDGE_TIMEOUT: Duration = Duration::from_secs(2);

/// A signed URL, or a cookie.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct SignResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    set_cookie: Option<String>,
    /// The expiry time, in Unix seconds.
    expires: u64,
}

/// Signs a URL.
pub(crate) fn sign(args: &SignArgs) -> Result<(), CommandError> {
    let (url, request) = build_request(args, (wall() + args.expires.get()).as_secs())?;
    let signature = match &args.key {
        Some(file) => sign_with_key(&read_key(file)?, args, &url, &request),
        None => sign_at_edge(&args.target, &request)?,
    };
    if let Some(directory) = request.in_path.as_ref().filter(|_| !args.target.json) {
        print_notice(&format!("This link opens everything in {directory}"));
    }
    write_result(
        &build_result(args, &signature, &url, request.expires),
        Format::from_flag(args.target.json),
        |result| result.url.iter().chain(&result.set_cookie).cloned().collect(),
    )
}

/// Returns the URL, without any earlier signature in its path, and the request to sign it.
fn build_request(args: &SignArgs, expires: u64) -> Result<(Uri, SignatureRequest), CommandError> {
    let mut text = url_input::parse_url(&args.url).map_err(CommandError::Usage)?;
    let invalid = |error| CommandError::Usage(format!("{}: is not a URL: {error}", args.url));
    let mut url: Uri = text.parse().map_err(invalid)?;
    if let Some((_, path)) = split_token(url.path()) {
        text = text.replacen(url.path(), path, 1);
        url = text.parse().map_err(invalid)?;
    }
    let url_directory = url.path().trim_end_matches(|last| last != '/');
    if args.in_path == Some(None) && url_directory == "/" {
        let text = "the link would open every signed path: move the files into a directory, or write --in-path=/";
        return Err(CommandError::Usage(text.to_owned()));
    }
    let in_path =
        args.in_path.as_ref().map(|named| named.as_deref().unwrap_or(url_directory).to_owned());
    if let Some(directory) = &in_path {
        check_directory(directory, url.path()).map_err(CommandError::Usage)?;
    }
    let address = args.address.map(format_network);
    Ok((url, SignatureRequest { url: text, expires, address, prefix: args.prefix, in_path }))
}

fn read_key(file: &Path) -> Result<String, CommandError> {
    let invalid = |rule: String| CommandError::Usage(format!("{}: {rule}", file.display()));
    let key = read_secret(file).map_err(invalid)?;
    if key.len() < MIN_KEY_LEN {
        let rule = "must have at least 32 characters: `openssl rand -hex 32` generates a key";
        return Err(invalid(rule.to_owned()));
    }
    Ok(key)
}

fn sign_with_key(
    key: &str,
    args: &SignArgs,
    url: &Uri,
    request: &SignatureRequest,
) -> SignatureView {
    let SignatureRequest { expires, address, prefix, in_path, .. } = request;
    let parameter = args.name.as_deref().unwrap_or("signature").to_owned();
    let is_prefix = *prefix || in_path.is_some();
    let target = url.path_and_query().map_or("/", |target| target.as_str());
    let target = remove_parameter(target, &parameter);
    let path = if is_prefix { in_path.as_deref().unwrap_or(url.path()) } else { &target };
    let grant = Grant { path, is_prefix, expires: *expires, address: address.as_deref() };
    let signature = signature(key, &grant);
    let path = in_path.is_some().then(|| add_signature(&signature, url.path()));
    SignatureView { signature, parameter, cookie: None, path }
}

/// Requests the signature from an edge, so that the key of the site's rule never leaves the edge.
fn sign_at_edge(
    args: &TargetArgs,
    request: &SignatureRequest,
) -> Result<SignatureView, CommandError> {
    let target = Target::discover(args)?;
    runtime(1)?.block_on(async {
        let mut last_error = CommandError::Failed("the cluster has no edge".to_owned());
        for edge in target.edges().await? {
            let client = target.edge_operator(&edge)?.with_timeout(EDGE_TIMEOUT);
            match client.post("/v1/signatures", request).await {
                Ok(signature) => return Ok(signature),
                Err(error) if error.is_not_found() => {
                    let hint = "--key must name a file that contains a key";
                    return Err(CommandError::Usage(format!("{}; {hint}", error_chain(&error))));
                }
                Err(error) => last_error = error.into(),
            }
        }
        Err(last_error)
    })
}

/// The URL or the cookie with a signature.
fn build_result(args: &SignArgs, signature: &SignatureView, url: &Uri, expires: u64) -> SignResult {
    let SignatureView { signature, parameter, cookie, path: signed_path } = signature;
    let path = url.path();
    if args.cookie {
        let name = args.name.as_ref().or(cookie.as_ref()).unwrap_or(parameter);
        let secure = if url.scheme_str() == Some("https") { "; Secure" } else { "" };
        let max_age = args.expires.get().as_secs();
        let cookie = format!(
            "{name}={signature}; Path={path}; Max-Age={max_age}; HttpOnly; SameSite=Lax{secure}"
        );
        return SignResult { url: None, set_cookie: Some(cookie), expires };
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
    SignResult { url: Some(url), set_cookie: None, expires }
}

/// Formats a network; a single-address network is written without a prefix length.
fn format_network(network: Network) -> String {
    let text = network.to_string();
    let address = text.split('/').next().unwrap_or_default();
    if address.parse() == Ok(network) { address.to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};

    const KEY: &str = "0123456789abcdef0123456789abcdef";

    fn made(line: &str) -> SignResult {
        let words = ["meridian", "sign"].into_iter().chain(line.split(' '));
        let Command::Sign(args) = Cli::try_parse_from(words).unwrap().command else {
            panic!("{line}")
        };
        let (url, order) = build_request(&args, 1_893_456_000).unwrap();
        build_result(&args, &sign_with_key(KEY, &args, &url, &order), &url, order.expires)
    }

    #[test]
    fn urls_keep_what_they_have() {
        let rows = [
            ("/film/1.mp4", "/film/1.mp4", "/film/1.mp4?signature="),
            (
                "https://a.example:8443/film/1.mp4?b=1&a",
                "/film/1.mp4?b=1&a",
                "https://a.example:8443/film/1.mp4?b=1&a&signature=",
            ),
            ("/film/1.mp4?signature=old&a", "/film/1.mp4?a", "/film/1.mp4?a&signature="),
            ("/film/1.mp4? --name s", "/film/1.mp4", "/film/1.mp4?s="),
        ];
        for (line, path, want) in rows {
            let grant = Grant { path, is_prefix: false, expires: 1_893_456_000, address: None };
            assert_eq!(made(line).url, Some(format!("{want}{}", signature(KEY, &grant))), "{line}");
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
            assert_eq!(format_network(line.parse().unwrap()), want);
        }
    }
}
