//! Reads and writes the registers of a site: `site/NAME`, and `site_comments/NAME`, which only the console uses.

use std::collections::BTreeMap;

use http::Request;
use http::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use meridian_config::host_pattern::HostPattern;
use meridian_config::shared::Scope;
use meridian_config::site_secrets::redact_site;
use meridian_config::units::SiteName;
use meridian_control_node::problem::{Code, Problem};
use meridian_report::edges::Unreachable;
use meridian_report::sites::home::{SiteHome, find_stored_home, find_unstored_home};
use meridian_report::sites::secrets::compute_id;
use meridian_report::sites::{self, EdgeSite, SITE_PREFIX, Source, fetch_edge_site, locate_sites};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::nodes::{Nodes, to_problem};
use crate::sites::comments::{CommentHistory, Comments};
use crate::sites::draft::Draft;

const COMMENTS_PREFIX: &str = "site_comments/";

/// Max sites from edge files whose details, such as hosts, are fetched for the list.
const MAX_DETAILS: usize = 20;

/// A site, with the ETags for a conditional write.
#[derive(Clone)]
pub(super) struct StoredSite {
    pub(super) name: SiteName,
    pub(super) source: Source,
    /// The site's settings. May contain plaintext secrets if they come from an edge's file.
    pub(super) site: Value,
    pub(super) comments: CommentHistory,
    pub(super) home: SiteHome,
    pub(super) site_etag: Option<String>,
    comments_etag: Option<String>,
}

/// All sites.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SiteList {
    /// By name.
    sites: BTreeMap<String, ListedSite>,
}

/// One site of the list.
#[derive(Serialize, JsonSchema)]
struct ListedSite {
    source: Source,
    /// `hosts`, `default`, `origin` and `origins`, as far as they are known.
    settings: BTreeMap<String, Value>,
}

impl SiteList {
    /// The site that serves `host`: by its most specific pattern, or else the default site. `None`
    /// if there is none, or if it may be one whose hosts are not known.
    pub(crate) fn find_by_host(&self, host: &str) -> Option<String> {
        let matches = self.sites.iter().flat_map(|(name, site)| {
            let hosts = site
                .settings
                .get("hosts")
                .and_then(|hosts| Vec::<HostPattern>::deserialize(hosts).ok());
            let matching = hosts.into_iter().flatten().filter(|pattern| pattern.matches(host));
            matching.map(move |pattern| (!pattern.is_wildcard(), pattern.as_str().len(), name))
        });
        let best = matches.max().map(|(.., name)| name);
        let are_known = self.sites.values().all(|site| !site.settings.is_empty());
        let is_default =
            |site: &ListedSite| site.settings.get("default") == Some(&Value::Bool(true));
        let default = self.sites.iter().find(|(_, site)| are_known && is_default(site));
        best.or(default.map(|(name, _)| name)).cloned()
    }
}

impl StoredSite {
    pub(super) async fn read(nodes: &Nodes, name: SiteName) -> Result<Self, Problem> {
        let (site, comments) = tokio::try_join!(
            read_register(nodes, SITE_PREFIX, &name),
            read_register(nodes, COMMENTS_PREFIX, &name)
        )?;
        let (source, site, site_etag) = match site {
            Some((body, etag)) => {
                let detail =
                    format!("site {name} has conflicting values: choose one on the Control page");
                let site =
                    body.get("value").cloned().ok_or(Problem::new(Code::Conflict, detail))?;
                (Source::Control, site, etag)
            }
            None => match read_file_site(nodes, &name).await? {
                Some(site) => (Source::File, site, None),
                None => (Source::New, Value::Null, None),
            },
        };
        let home = if source == Source::Control {
            find_stored_home(&nodes.connect_control()?, name.as_str()).await.map_err(to_problem)?
        } else {
            let edges = nodes.connect_edges(Scope::Operate);
            find_unstored_home(&edges, name.as_str(), nodes.cluster().site_file.as_deref()).await
        };
        let (body, etag) = comments.unwrap_or_default();
        let comments = body.get("value").or(body.pointer("/siblings/0/value"));
        let comments = comments.and_then(|value| CommentHistory::deserialize(value).ok());
        // Drop the ETag if the register holds anything but comments, so that it is never
        // overwritten.
        let comments_etag = etag.filter(|_| comments.is_some());
        Ok(Self {
            name,
            source,
            site,
            comments: comments.unwrap_or_default(),
            home,
            site_etag,
            comments_etag,
        })
    }

    pub(super) fn compute_version(&self) -> String {
        let content = self.site_etag.is_none().then(|| redact_site(&self.site).to_string());
        compute_id((&self.site_etag, &self.comments_etag, content))
    }

    pub(super) fn require_version(self, version: &str) -> Result<Self, Problem> {
        if self.compute_version() == version {
            return Ok(self);
        }
        Err(Problem::new(
            Code::Conflict,
            format!("site {} has changed since it was opened", self.name),
        ))
    }

    pub(super) async fn write_site(&mut self, nodes: &Nodes, site: &Value) -> Result<(), Problem> {
        write_register(nodes, &format!("{SITE_PREFIX}{}", self.name), site, &mut self.site_etag)
            .await
    }

    pub(super) async fn write_comments(
        &mut self,
        nodes: &Nodes,
        draft: &Draft,
    ) -> Result<(), Problem> {
        if self.comments_etag.is_none() && draft.comments == Comments::default() {
            return Ok(());
        }
        let key = format!("{COMMENTS_PREFIX}{}", self.name);
        let archive = &mut self.comments;
        archive.add_version(&self.site, archive.find_comments(&self.site));
        archive.add_version(&draft.value, draft.comments.clone());
        write_register(nodes, &key, &json!(archive), &mut self.comments_etag).await
    }
}

/// Writes a register if its ETag matches `etag`, and updates `etag`.
async fn write_register(
    nodes: &Nodes,
    key: &str,
    value: &Value,
    etag: &mut Option<String>,
) -> Result<(), Problem> {
    let head = Request::put(format!("/v1/config/{key}"));
    let head = match &*etag {
        Some(etag) => head.header(IF_MATCH, etag.as_str()),
        None => head.header(IF_NONE_MATCH, "*"),
    };
    let body = json!({ "value": value }).to_string();
    let request = head.header(CONTENT_TYPE, "application/json").body(body.into());
    let request = request.map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    let control = nodes.connect_control()?;
    let response = control.send_to_api(&request).await;
    let response =
        response.and_then(|response| control.check_status("", response)).map_err(to_problem)?;
    *etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok()).map(str::to_owned);
    Ok(())
}

/// A register of a site with its ETag, if it exists.
async fn read_register(
    nodes: &Nodes,
    prefix: &str,
    name: &SiteName,
) -> Result<Option<(Value, Option<String>)>, Problem> {
    match nodes.connect_control()?.get_with_etag(&format!("/v1/config/{prefix}{name}")).await {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some).map_err(to_problem),
    }
}

/// Reads `target` from the leader, if it exists.
pub(super) async fn read_control<T: DeserializeOwned>(
    nodes: &Nodes,
    target: &str,
) -> Result<Option<T>, Problem> {
    match nodes.connect_control()?.get(target).await {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some).map_err(to_problem),
    }
}

/// A site that only edges have, with its secrets, which are needed to move it to the control plane.
async fn read_file_site(nodes: &Nodes, name: &SiteName) -> Result<Option<Value>, Problem> {
    let operators = nodes.connect_edges(Scope::Operate);
    let EdgeSite { found, unreachable } = fetch_edge_site(&operators, name.as_str(), true).await;
    if found.is_some() || unreachable.is_empty() {
        return Ok(found.map(|(_, site)| site));
    }
    // Without a token that reads sites, one that exists must not be taken for a new one.
    let sites = locate_sites(&nodes.connect_edges(Scope::Read), &operators).await;
    let owner = sites.get(name.as_str()).map(|edge| &edge.name);
    match unreachable.iter().find(|failed| Some(&failed.edge) == owner) {
        Some(Unreachable { edge, error }) => Err(Problem::new(
            Code::Unreachable,
            format!("cannot read site {name} from {edge}: {error}"),
        )),
        None => Ok(None),
    }
}

pub(crate) async fn list_sites(nodes: &Nodes) -> Result<SiteList, Problem> {
    let [readers, operators] =
        [Scope::Read, Scope::Operate].map(|scope| nodes.connect_edges(scope));
    let found =
        sites::list_sites(&nodes.connect_control()?, &readers, &operators, MAX_DETAILS).await;
    let mut sites = BTreeMap::new();
    for (name, (source, site)) in found.map_err(to_problem)? {
        let keys = ["hosts", "default", "origin", "origins"].into_iter();
        let settings = keys.filter_map(|key| Some((key.to_owned(), site.get(key)?.clone())));
        sites.insert(name, ListedSite { source, settings: settings.collect() });
    }
    Ok(SiteList { sites })
}
