//! `meridian join`: adds a node to a cluster.
//!
//! - [`new_node`] its directory · [`node_config`] its configuration
//!
//! # Invariants
//! - The token is sent only over TLS to a replica of the CA whose fingerprint it contains.
//! - The node's key is on disk before that, so a repeated command continues the same join.

pub(crate) mod new_node;
pub(crate) mod node_config;
pub(crate) mod settings;

use std::io;
use std::net::TcpStream;
use std::path::Path;

use meridian_config::text::read_all_text;
use meridian_control::joins::directory::{generate_secret, hash_hex, write_text};
use meridian_control_client::client::ClusterCa;
use meridian_control_node::tokens::read_secret;
use meridian_control_tls::authority::new_key;
use meridian_control_wire::base_url::BaseUrl;
use meridian_control_wire::join::{JoinRequest, JoinResponse, JoinRole, SHIELD_ROLE};
use meridian_report::client::Client;
use meridian_support::error::CommandError;
use meridian_support::retry::retry_call;
use meridian_support::runtime::runtime;

use crate::cli::join::{JoinArgs, JoinOptions};
use crate::commands::join::new_node::NewNode;
use crate::commands::join::node_config::{Listeners, to_failure};

const MAX_TOKEN_FILE: u64 = 4_096;

/// The token of an invitation.
pub(crate) struct Token {
    text: String,
    pub(crate) role: JoinRole,
    /// The invitation is for an edge that is a shield.
    is_shield: bool,
    /// That of the cluster's CA.
    pub(crate) fingerprint: String,
}

impl Token {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let [role, _secret, fingerprint] = text.split('.').collect::<Vec<_>>().try_into().ok()?;
        let is_shield = role == SHIELD_ROLE;
        let role = if is_shield { JoinRole::Edge } else { role.parse().ok()? };
        Some(Self { text: text.to_owned(), role, is_shield, fingerprint: fingerprint.to_owned() })
    }
}

fn read_token(file: &Path) -> Result<Token, CommandError> {
    let invalid =
        |reason: String| CommandError::Usage(format!("--token-file {}: {reason}", file.display()));
    let read = if file == Path::new("-") {
        read_all_text(io::stdin(), MAX_TOKEN_FILE).map_err(|error| error.to_string())
    } else {
        read_secret(file)
    };
    Token::parse(read.map_err(invalid)?.trim())
        .ok_or_else(|| invalid("must contain only the token from `meridian invite`".to_owned()))
}

fn parse_url(url: &str) -> Result<BaseUrl, CommandError> {
    let base = url.parse().ok().filter(BaseUrl::is_https);
    base.ok_or_else(|| CommandError::Usage(format!("{url}: must be https://host:port")))
}

pub(crate) fn join_cluster(args: &JoinArgs) -> Result<(), CommandError> {
    parse_url(&args.url)?; // before the wait for standard input
    join_with_token(&args.url, read_token(&args.token_file)?, &args.options)
}

/// Joins the cluster of the replica at `url`, in the role that the token names.
pub(crate) fn join_with_token(
    url: &str,
    token: Token,
    args: &JoinOptions,
) -> Result<(), CommandError> {
    let base = parse_url(url)?;
    let node = NewNode::new(&args.node, token.role);
    if node.is_restart()? {
        return node.run();
    }
    let runtime = runtime(1)?;
    let authority = runtime.block_on(fetch_authority(&base, &token.fingerprint))?;
    let address = match &args.address {
        Some(host) => node.build_address(host)?,
        None => {
            let local = TcpStream::connect(base.address()).and_then(|stream| stream.local_addr());
            node.build_address(&local.map_err(to_failure)?.ip().to_string())?
        }
    };
    let listeners = Listeners::parse(args, token.role, &address)?;
    if token.is_shield && !listeners.is_reachable(&address) {
        let reason = "other edges cannot reach a shield on loopback: change --listen";
        return Err(CommandError::Usage(reason.to_owned()));
    }
    let directory = &node.directory;
    node.create_directory()?;
    node.write_secret("ca.pem", &authority)?;
    if !directory.renewal_secret().exists() {
        write_text(&directory.key(), &new_key().map_err(to_failure)?.serialize_pem())
            .map_err(to_failure)?;
        write_text(&directory.renewal_secret(), &generate_secret()).map_err(to_failure)?;
    }
    let request =
        JoinRequest { credentials: directory.read_credentials().map_err(to_failure)?, address };
    let trusted = ClusterCa::read(&directory.secret("ca.pem")).map_err(to_failure)?;
    let client = Client::new(url, Some(token.text))?.with_ca(trusted);
    let joined: JoinResponse =
        runtime.block_on(retry_call(async || client.post("/v1/joins", &request).await))?;
    let config = node_config::render_joined(
        node.role,
        token.is_shield,
        &joined,
        &request.address,
        &listeners,
    )?;
    joined.secrets.iter().try_for_each(|(name, text)| node.write_secret(name, text))?;
    write_text(&directory.certificate(), &joined.certificate).map_err(to_failure)?;
    node.finish(joined.name.as_str(), &config)
}

/// Fetches the CA certificate. Plain HTTP is enough: the certificate is public, and `fingerprint`
/// authenticates it.
async fn fetch_authority(base: &BaseUrl, fingerprint: &str) -> Result<String, CommandError> {
    let client = Client::new(&format!("http://{}", base.address()), None)?;
    let pem = retry_call(async || client.get_bytes("/v1/ca").await).await?;
    let found = hash_hex(&pem);
    if found != fingerprint {
        return Err(to_failure(format!(
            "the CA at {} has the fingerprint {found}, not the one in the token; the token was not sent",
            base.address()
        )));
    }
    String::from_utf8(pem.into()).map_err(to_failure)
}
