//! Describes the cluster of a command for `meridian_report`: its nodes and its tokens.

use std::path::Path;
use std::sync::Arc;

use meridian_config::control::Control;
use meridian_config::load::load;
use meridian_config::shared::Scope;
use meridian_control::joins::directory::NodeDirectory;
use meridian_control_wire::base_url::BaseUrl;
use meridian_control_wire::join::JoinRole;
use meridian_report::client::{TARGET_CA, load_cluster_ca};
use meridian_report::cluster::{Cluster, DescribeCluster, Node, Role, Source};

use crate::args::TargetArgs;
use crate::cluster::ClusterError;
use crate::discovery;
use crate::discovery::Search;
use crate::error::CommandError;
use crate::target::Target;
use crate::target::tokens::Tokens;

/// The cluster `target`, which `args` have selected.
pub fn describe_target(target: &Target, args: &TargetArgs) -> Result<Cluster, CommandError> {
    match &args.control {
        Some(_) => describe_urls(args.control.as_slice(), &target.tokens),
        None => describe_dir(&target.dir),
    }
}

/// Returns the callback that describes a running cluster: the one behind `controls`, or in `dir`.
pub fn follow_cluster(
    dir: Option<&Path>,
    controls: &[String],
    search: Search,
) -> Result<DescribeCluster, CommandError> {
    let describe: DescribeCluster = if controls.is_empty() {
        let dir = discovery::find_dir(dir, search)?;
        describe_dir(&dir)?;
        Arc::new(move || describe_dir(&dir).ok())
    } else {
        let cluster = describe_urls(controls, &Tokens::from_env())?;
        Arc::new(move || Some(cluster.clone()))
    };
    // Load the CA once, or each poll would read the file.
    if let Some(ca) = load_cluster_ca().map_err(CommandError::Usage)? {
        TARGET_CA.get_or_init(|| ca);
    }
    Ok(describe)
}

fn describe_tokens(source: Source, tokens: &Tokens) -> Cluster {
    Cluster {
        source,
        token: tokens.select_for_replica(),
        edge_token: tokens.select_for_edge(Scope::Operate),
        read_token: tokens.select_for_edge(Scope::Read),
        ..Cluster::default()
    }
}

/// The replicas at `urls` have these names until they report their own.
fn describe_urls(urls: &[String], tokens: &Tokens) -> Result<Cluster, CommandError> {
    let mut nodes = Vec::new();
    for (url, number) in urls.iter().zip(1..) {
        url.parse::<BaseUrl>()
            .map_err(|rule| ClusterError::ControlUrl { url: url.clone(), rule })?;
        let name = if urls.len() == 1 { "control" } else { &format!("control-{number}") };
        nodes.push(Node::new(name, Role::Control, None, url.trim_end_matches('/')));
    }
    Ok(Cluster { nodes, ..describe_tokens(Source::Urls, tokens) })
}

/// The cluster in `dir`: that of its `cluster.json`, or of its replica.
pub fn describe_dir(dir: &Path) -> Result<Cluster, CommandError> {
    let target = Target::from_dir(dir)?;
    let Some(file) = &target.cluster else { return describe_replica(&target) };
    let front = Node::new("front", Role::Front, None, &file.front);
    let mut nodes =
        vec![Node { api: file.front_admin.clone(), https: file.https.clone(), ..front }];
    nodes.extend(file.controls.iter().map(|entry| Node {
        pid: entry.pid,
        ..Node::new(entry.name.as_str(), Role::Control, Some(entry.region.as_str()), &entry.url)
    }));
    nodes.extend(file.origins.iter().map(|entry| Node {
        api: entry.admin.clone(),
        pid: entry.pid,
        ..Node::new(entry.name.as_str(), Role::Origin, Some(entry.region.as_str()), &entry.url)
    }));
    nodes.extend(file.edges.iter().map(|entry| Node {
        api: Some(entry.admin.clone()),
        https: entry.https.clone(),
        pid: entry.pid,
        ..Node::new(entry.name.as_str(), Role::Edge, Some(entry.region.as_str()), &entry.url)
    }));
    let fronts = file.fronts.iter().map(|entry| {
        Node::new(entry.name.as_str(), Role::Front, None, &entry.admin).with_api(&entry.admin)
    });
    let source = if target.is_run_by_up() { Source::Up } else { Source::File };
    Ok(Cluster {
        site_file: file.site_file().map(str::to_owned),
        site: Some(file.site.as_ref().unwrap_or(&file.front).clone()),
        consistency: file.consistency.clone(),
        net: file.net.clone(),
        nodes,
        fronts: fronts.collect(),
        ..describe_tokens(source, &target.tokens)
    })
}

/// The cluster of a replica that `meridian init` or `meridian join` has set up. That one comes first.
fn describe_replica(target: &Target) -> Result<Cluster, CommandError> {
    let directory = NodeDirectory::new(&target.dir);
    let own: Control = load(&directory.config(JoinRole::Control))?;
    let peers =
        directory.read_replicas().map_err(|error| CommandError::Failed(error.to_string()))?;
    let region = Some(own.region.as_str());
    let mut nodes = vec![Node::new(own.name.as_str(), Role::Control, region, &target.control_url)];
    for (name, address) in peers.iter().filter(|(name, _)| **name != own.name) {
        nodes.push(Node::new(name.as_str(), Role::Control, None, &format!("https://{address}")));
    }
    Ok(Cluster { nodes, ..describe_tokens(Source::Replica, &target.tokens) })
}
