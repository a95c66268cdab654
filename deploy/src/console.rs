//! `meridian console`: the web console of a cluster, as a process of its own.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_config::hex;
use meridian_config::shared::Log;
use meridian_console::cluster::{Cluster as Shown, Describe, Node, Role};
use meridian_console::loads::LoadCommand;
use meridian_console::{Settings, bind};
use meridian_control::joins::directory::NodeDirectory;
use meridian_control_node::tokens::read_secret;
use tokio_util::sync::CancellationToken;

use crate::cli::console::ConsoleArgs;
use crate::client::authority;
use crate::client::base::Base;
use crate::cluster::{Cluster, ClusterError};
use crate::error::CommandError;
use crate::output::{notice, write_text};
use crate::reachable::reachable;
use crate::run::{Signals, follow_stdin, refuse_taken, runtime};
use crate::running;
use crate::target::{
    ADMIN_TOKEN_VARIABLE, READ_TOKEN_VARIABLE, TOKEN_VARIABLE, Target, find_replica,
};
use crate::telemetry;

/// Random bytes in a key: too many to be guessed, and few enough for a link.
const KEY_BYTES: usize = 16;

/// Runs the console until a signal.
pub(crate) fn console(args: &ConsoleArgs) -> Result<(), CommandError> {
    let describe = describe(args)?;
    if !args.supervised {
        let taken = format!("another process listens at {} already: choose --listen", args.listen);
        refuse_taken(args.listen).map_err(|_taken| CommandError::Failed(taken))?;
    }
    let key = match &args.key_file {
        Some(file) => key_in(file)
            .map_err(|rule| CommandError::Usage(format!("--key-file {} {rule}", file.display())))?,
        None => new_key(),
    };
    telemetry::init(&Log::default());
    let stop = CancellationToken::new();
    if args.supervised {
        let stop = stop.clone();
        follow_stdin(move || stop.cancel());
    }
    let settings = Settings {
        listen: args.listen,
        hosts: args.host.clone(),
        key: key.clone(),
        describe,
        web: args.web.clone(),
        describe_at: Arc::new(shown),
        left: args.supervised.then(|| args.dir.join("data/console.json")), // `up` starts it again
        load: load_command(args),
        // The nodes of `up` speak clear text with it: a variable for other clusters must not keep it from starting.
        trusted: if args.supervised { None } else { authority().map_err(CommandError::Usage)? },
    };
    runtime(1)?.block_on(async {
        let mut signals =
            Signals::new(|| tracing::info!("SIGHUP ignored: there is no configuration"))?;
        let failed = |source| CommandError::Node { node: "console".to_owned(), source };
        let bound = bind(settings).await.map_err(|error| failed(error.into()))?;
        if !args.supervised {
            let url = format!("http://{}", reachable(bound.address()));
            let text = match &args.key_file {
                // It outlives this start, and the output may be a log.
                Some(file) => format!("Open {url}/#KEY with the key in {}", file.display()),
                None => format!("Open {}", link(&url, &key)),
            };
            write_text(&text)?;
        }
        let serving = bound.serve(stop.clone());
        tokio::pin!(serving);
        tokio::select! { // both are cancel-safe; a second signal ends at once
            () = &mut serving => return Ok(()),
            _ = signals.next() => stop.cancel(),
        }
        tokio::select! {
            () = serving => {}
            _ = signals.next() => notice("stopped at once"),
        }
        Ok(())
    })
}

/// The link that gives a browser the key. It does not reach the server, as it is after the `#`.
pub(crate) fn link(url: &str, key: &str) -> String {
    format!("{url}/#{key}")
}

/// The key in a file. It follows the `#` of a link, where the page has to tell it from the address of a page.
fn key_in(file: &Path) -> Result<String, String> {
    let key = read_secret(file)?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if key.bytes().all(is_plain) {
        return Ok(key);
    }
    Err("must contain only letters, digits, - and _: the key is part of the link".to_owned())
}

/// An unpredictable key.
pub(crate) fn new_key() -> String {
    let bytes: [u8; KEY_BYTES] = rand::random();
    hex::encode(&bytes)
}

/// What the console knows of the cluster.
fn describe(args: &ConsoleArgs) -> Result<Describe, CommandError> {
    if args.supervised {
        let dir = args.dir.clone(); // its description comes when all nodes are ready
        return Ok(Arc::new(move || shown(&dir)));
    }
    running_cluster(&args.dir, &args.control)
}

/// What is known of a cluster that runs: in the folder `dir`, or behind `controls`.
pub(crate) fn running_cluster(dir: &Path, controls: &[String]) -> Result<Describe, CommandError> {
    if !controls.is_empty() {
        let cluster = replicas(controls)?;
        return Ok(Arc::new(move || Some(cluster.clone())));
    }
    if let Some(dir) = find_replica(dir) {
        let dir = dir.to_owned();
        describe_replica(&dir)?;
        return Ok(Arc::new(move || describe_replica(&dir).ok()));
    }
    let dir = running::folder(dir)?;
    Cluster::read(&dir)?;
    Ok(Arc::new(move || shown(&dir)))
}

/// How the console runs a load test: by this program, for the same cluster.
fn load_command(args: &ConsoleArgs) -> LoadCommand {
    let program = meridian_control_node::sys::platform::find_program();
    let (option, cluster): (_, OsString) = match args.control.first() {
        Some(url) => ("--control", url.into()),
        None => ("--dir", args.dir.clone().into()),
    };
    LoadCommand { program, arguments: vec![option.into(), cluster] }
}

/// The cluster of these control replicas, which know the edges.
fn replicas(urls: &[String]) -> Result<Shown, CommandError> {
    let mut nodes = Vec::new();
    for (url, number) in urls.iter().zip(1..) {
        Base::parse(url).map_err(|rule| ClusterError::ControlUrl { url: url.clone(), rule })?;
        let url = url.trim_end_matches('/').to_owned();
        nodes.push(Node {
            name: format!("control-{number}"),
            role: Role::Control,
            region: None,
            api: Some(url.clone()),
            url,
        });
    }
    let read_token = env::var(READ_TOKEN_VARIABLE).ok();
    let token = env::var(TOKEN_VARIABLE).ok().or_else(|| read_token.clone());
    let edge_token = env::var(ADMIN_TOKEN_VARIABLE).ok();
    Ok(Shown { nodes, edge_token, token, read_token, ..Shown::default() })
}

/// The cluster of the replica that `meridian init` or `meridian join` has set up in `dir`.
fn describe_replica(dir: &Path) -> Result<Shown, CommandError> {
    let target = Target::of_replica(dir)?;
    let others = NodeDirectory::new(dir).read_replicas();
    let others = others.map_err(|error| CommandError::Failed(error.to_string()))?;
    let others = others.values().map(|address| format!("https://{address}"));
    let mut urls = vec![target.control_url.clone()];
    urls.extend(others.filter(|url| *url != target.control_url));
    let (edge_token, read_token) = (target.edge_token(), target.read_token());
    Ok(Shown { edge_token, read_token, token: target.token, ..replicas(&urls)? })
}

/// The cluster of the `up` in `dir`, if it is ready.
fn shown(dir: &Path) -> Option<Shown> {
    let cluster = Cluster::read(dir).ok()?;
    let node = |name: &str, role, region: Option<&str>, url: &str, api: Option<&String>| Node {
        name: name.to_owned(),
        role,
        region: region.map(str::to_owned),
        url: url.to_owned(),
        api: api.cloned(),
    };
    let mut nodes = vec![node("front", Role::Front, None, &cluster.front, None)];
    nodes.extend(cluster.controls.iter().map(|one| {
        node(one.name.as_str(), Role::Control, Some(one.region.as_str()), &one.url, Some(&one.url))
    }));
    nodes.extend(cluster.origins.iter().map(|one| {
        let region = Some(one.region.as_str());
        node(one.name.as_str(), Role::Origin, region, &one.url, one.admin.as_ref())
    }));
    nodes.extend(cluster.edges.iter().map(|one| {
        let region = Some(one.region.as_str());
        node(one.name.as_str(), Role::Edge, region, &one.url, Some(&one.admin))
    }));
    let token = read_secret(&cluster.token_file).ok();
    // In containers, edges have a token of their own in a file next to the other one.
    let of_edges = read_secret(&cluster.token_file.with_file_name("admin-token")).ok();
    let edge_token = of_edges.or_else(|| token.clone());
    Some(Shown {
        read_token: env::var(READ_TOKEN_VARIABLE).ok().or_else(|| edge_token.clone()),
        edge_token,
        token,
        site: Some(cluster.site.unwrap_or(cluster.front)),
        consistency: cluster.consistency,
        net: cluster.net,
        nodes,
    })
}

/// The file with the key of the console that an `up` runs.
pub(crate) fn key_file(dir: &Path) -> PathBuf {
    dir.join("console-key")
}

/// The page by which `meridian open` gives a browser a link with the key or a rehearsal mark.
pub(crate) fn page_file(dir: &Path) -> PathBuf {
    dir.join("console.html")
}
