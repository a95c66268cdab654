//! `meridian console`: the web console of a cluster, as a process of its own.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_config::hex;
use meridian_config::shared::{Level, Scope};
use meridian_console::load_tests::LoadCommand;
use meridian_console::problems::CheckResult;
use meridian_console::{Settings, bind};
use meridian_control::joins::directory::NodeDirectory;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::tokens::read_secret;
use meridian_control_wire::base_url::BaseUrl;
use meridian_report::client::load_cluster_ca;
use meridian_report::cluster::{Cluster, DescribeCluster, Node, Role};
use tokio_util::sync::CancellationToken;

use crate::cli::console::ConsoleArgs;
use crate::cli::target::DEFAULT_DIR;
use crate::cluster::{self, ClusterError};
use crate::commands::run::{Signals, check_addr_free, on_stdin_closed, runtime};
use crate::discovery::{self, Search};
use crate::error::CommandError;
use crate::output::{print_notice, write_text};
use crate::reachable::reachable_addr;
use crate::target::tokens::Tokens;
use crate::target::{Target, is_replica_dir, trust_ca};
use crate::telemetry;

/// Random bytes in a key: too many to be guessed, and few enough for a link.
const KEY_BYTES: usize = 16;

/// Finds the problems of the cluster in a directory, or behind the URLs of its replicas.
type Check = fn(Option<PathBuf>, Vec<String>) -> BoxFuture<'static, CheckResult>;

/// Runs the console until a signal. `check` is passed in because `status` uses this module.
pub(crate) fn run_console(args: &ConsoleArgs, check: Check) -> Result<(), CommandError> {
    let describe = cluster_source(args)?;
    let dir =
        if args.supervised { Some(supervisor_dir(args).to_owned()) } else { args.dir.clone() };
    let controls = args.control.clone();
    if !args.supervised {
        let message =
            format!("another process listens at {} already: choose --listen", args.listen);
        check_addr_free(args.listen).map_err(|_taken| CommandError::Failed(message))?;
    }
    let key = match &args.key_file {
        Some(file) => read_key(file)
            .map_err(|rule| CommandError::Usage(format!("--key-file {} {rule}", file.display())))?,
        None => new_key(),
    };
    telemetry::init(Level::Info);
    let stop = CancellationToken::new();
    if args.supervised {
        let stop = stop.clone();
        on_stdin_closed(move || stop.cancel());
    }
    let settings = Settings {
        listen: args.listen,
        hosts: args.host.clone(),
        key: key.clone(),
        describe,
        check: Arc::new(move || check(dir.clone(), controls.clone())),
        web_dir: args.web.clone(),
        describe_at: Arc::new(describe_local),
        recovery_file: args.supervised.then(|| supervisor_dir(args).join("data/console.json")), // `up` restarts the console
        load: load_command(args),
        // The nodes of `up` use plain HTTP with the console, so a CA variable meant for other
        // clusters must not prevent its start.
        ca: if args.supervised { None } else { load_cluster_ca().map_err(CommandError::Usage)? },
    };
    runtime(1)?.block_on(async {
        let mut signals =
            Signals::new(|| tracing::info!("SIGHUP ignored: there is no configuration"))?;
        let failed = |source| CommandError::Node { node: "console".to_owned(), source };
        let bound = bind(settings).await.map_err(|error| failed(error.into()))?;
        if !args.supervised {
            let url = format!("http://{}", reachable_addr(bound.address()));
            let text = match &args.key_file {
                // Do not print this key: it outlives the process, and the output may be logged.
                Some(file) => format!("Open {url}/#KEY with the key in {}", file.display()),
                None => format!("Open {}", login_link(&url, &key)),
            };
            write_text(&text)?;
        }
        let serving = bound.serve(stop.clone());
        tokio::pin!(serving);
        tokio::select! { // both are cancel-safe; a second signal exits immediately
            () = &mut serving => return Ok(()),
            _ = signals.recv() => stop.cancel(),
        }
        tokio::select! {
            () = serving => {}
            _ = signals.recv() => print_notice("stopped at once"),
        }
        Ok(())
    })
}

/// The link that passes the key to a browser. The key is in the fragment, so it is not sent to the
/// server.
pub(crate) fn login_link(url: &str, key: &str) -> String {
    format!("{url}/#{key}")
}

/// Reads the key from a file. Its characters are restricted, because the page must distinguish it
/// from a route in the URL fragment.
fn read_key(file: &Path) -> Result<String, String> {
    let key = read_secret(file)?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if key.bytes().all(is_plain) {
        return Ok(key);
    }
    Err("must contain only letters, digits, - and _: the key is part of the link".to_owned())
}

/// Generates a random console key.
pub(crate) fn new_key() -> String {
    let bytes: [u8; KEY_BYTES] = rand::random();
    hex::encode(&bytes)
}

/// Returns the callback that describes the cluster to the console.
fn cluster_source(args: &ConsoleArgs) -> Result<DescribeCluster, CommandError> {
    if args.supervised {
        let dir = supervisor_dir(args).to_owned(); // `cluster.json` appears once all nodes are ready
        return Ok(Arc::new(move || describe_local(&dir)));
    }
    find_source(args.dir.as_deref(), &args.control, Search::Here) // the console changes clusters
}

/// The directory of the `up` that has started this console.
fn supervisor_dir(args: &ConsoleArgs) -> &Path {
    args.dir.as_deref().unwrap_or(Path::new(DEFAULT_DIR))
}

/// Like [`find_source`], for a command that only reads.
pub(crate) fn running_source<'a>(
    dir: impl Into<Option<&'a PathBuf>>,
    controls: &[String],
) -> Result<DescribeCluster, CommandError> {
    find_source(dir.into().map(PathBuf::as_path), controls, Search::Machine)
}

/// Returns the callback that describes a running cluster: the one in the directory `dir`, or behind
/// `controls`.
fn find_source(
    dir: Option<&Path>,
    controls: &[String],
    search: Search,
) -> Result<DescribeCluster, CommandError> {
    if !controls.is_empty() {
        let cluster = describe_replicas(controls, &Tokens::from_env())?;
        return Ok(Arc::new(move || Some(cluster.clone())));
    }
    let dir = discovery::find_dir(dir, search)?;
    if is_replica_dir(&dir) {
        describe_replica(&dir)?;
        return Ok(Arc::new(move || describe_replica(&dir).ok()));
    }
    cluster::Cluster::read(&dir)?.authority.as_deref().map(trust_ca).transpose()?;
    Ok(Arc::new(move || describe_local(&dir)))
}

/// The command with which the console runs a load test: this binary, for the same cluster.
fn load_command(args: &ConsoleArgs) -> LoadCommand {
    let program = meridian_control_node::sys::platform::find_program();
    let arguments: Vec<OsString> =
        match (args.control.first(), discovery::find_chosen_dir(args.dir.as_deref())) {
            (Some(url), _) => vec!["--control".into(), url.into()],
            (None, Some(dir)) => vec!["--dir".into(), dir.into()],
            (None, None) => Vec::new(),
        };
    LoadCommand { program, arguments }
}

/// A cluster with only its tokens.
fn describe_tokens(tokens: &Tokens) -> Cluster {
    Cluster {
        token: tokens.select_for_replica(),
        edge_token: tokens.select_for_edge(Scope::Operate),
        read_token: tokens.select_for_edge(Scope::Read),
        ..Cluster::default()
    }
}

/// Describes a cluster by the URLs of its control replicas. The console discovers the edges through
/// them.
fn describe_replicas(urls: &[String], tokens: &Tokens) -> Result<Cluster, CommandError> {
    let mut nodes = Vec::new();
    for (url, number) in urls.iter().zip(1..) {
        url.parse::<BaseUrl>()
            .map_err(|rule| ClusterError::ControlUrl { url: url.clone(), rule })?;
        let url = url.trim_end_matches('/').to_owned();
        nodes.push(Node {
            name: format!("control-{number}"),
            role: Role::Control,
            region: None,
            api: Some(url.clone()),
            url,
        });
    }
    Ok(Cluster { nodes, ..describe_tokens(tokens) })
}

/// The cluster of the replica that `meridian init` or `meridian join` has set up in `dir`.
fn describe_replica(dir: &Path) -> Result<Cluster, CommandError> {
    let target = Target::from_replica(dir)?;
    let others = NodeDirectory::new(dir).read_replicas();
    let others = others.map_err(|error| CommandError::Failed(error.to_string()))?;
    let others = others.values().map(|address| format!("https://{address}"));
    let mut urls = vec![target.control_url.clone()];
    urls.extend(others.filter(|url| *url != target.control_url));
    describe_replicas(&urls, &target.tokens)
}

/// The cluster of the `up` in `dir`, if it is ready.
fn describe_local(dir: &Path) -> Option<Cluster> {
    let cluster = cluster::Cluster::read(dir).ok()?;
    let node = |name: &str, role, region: Option<&str>, url: &str, api: Option<&String>| Node {
        name: name.to_owned(),
        role,
        region: region.map(str::to_owned),
        url: url.to_owned(),
        api: api.cloned(),
    };
    let mut nodes = vec![node("front", Role::Front, None, &cluster.front, None)];
    nodes.extend(cluster.controls.iter().map(|entry| {
        node(
            entry.name.as_str(),
            Role::Control,
            Some(entry.region.as_str()),
            &entry.url,
            Some(&entry.url),
        )
    }));
    nodes.extend(cluster.origins.iter().map(|entry| {
        let region = Some(entry.region.as_str());
        node(entry.name.as_str(), Role::Origin, region, &entry.url, entry.admin.as_ref())
    }));
    nodes.extend(cluster.edges.iter().map(|entry| {
        let region = Some(entry.region.as_str());
        node(entry.name.as_str(), Role::Edge, region, &entry.url, Some(&entry.admin))
    }));
    Some(Cluster {
        site_file: cluster.site_file().map(str::to_owned),
        site: Some(cluster.site.unwrap_or(cluster.front)),
        consistency: cluster.consistency,
        net: cluster.net,
        nodes,
        ..describe_tokens(&Tokens::from_file(&cluster.token_file))
    })
}

/// The file with the key of the console that an `up` runs.
pub(crate) fn key_file(dir: &Path) -> PathBuf {
    dir.join("console-key")
}

/// The redirect page through which `meridian open` passes a link with the console key or a
/// rehearsal token to a browser.
pub(crate) fn page_file(dir: &Path) -> PathBuf {
    dir.join("console.html")
}
