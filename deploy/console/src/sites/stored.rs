//! Reads and writes the registers of a site: `site/NAME`, and `site_comments/NAME`, which only the console uses.

use std::collections::BTreeMap;
use std::time::Duration;

use http::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use http::request::Builder;
use http::{HeaderValue, Request, StatusCode};
use meridian_config::host_pattern::HostPattern;
use meridian_config::site_secrets::redact_site;
use meridian_config::units::SiteName;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_wire::problem::RuleViolation;
use meridian_control_wire::register::{Register, Registers};
use meridian_control_wire::site_change::{HOME_PREFIX, format_refusal};
use meridian_report::sites::secrets::compute_id;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::nodes::Nodes;
use crate::sites::comments::{CommentHistory, Comments};
use crate::sites::draft::Draft;
use crate::sites::edge_queries::{self, EdgeSite};

const SITE_PREFIX: &str = "site/";
const COMMENTS_PREFIX: &str = "site_comments/";
const TIMEOUT: Duration = Duration::from_secs(10);

/// Where a site is defined.
#[derive(Clone, Copy, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Source {
    /// In the control plane.
    Control,
    /// In the control plane, with several values.
    Conflict,
    /// In the files of edges.
    File,
    /// Nowhere yet.
    New,
}

/// A site, with the ETags for a conditional write.
#[derive(Clone)]
pub(super) struct StoredSite {
    pub(super) name: SiteName,
    pub(super) source: Source,
    /// The site's settings. May contain plaintext secrets if they come from an edge's file.
    pub(super) site: Value,
    pub(super) comments: CommentHistory,
    /// Why it must not be written: it lives in a file.
    pub(super) refusal: Option<String>,
    /// The site of `up`, if the control plane does not have it yet.
    pub(super) initial: Option<Value>,
    site_etag: Option<HeaderValue>,
    comments_etag: Option<HeaderValue>,
}

#[derive(Default)]
pub(crate) struct ControlResponse {
    pub(crate) body: Value,
    etag: Option<HeaderValue>,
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
        let read = |prefix: &str| {
            call_control(nodes, Request::get(format!("/v1/config/{prefix}{name}")), None)
        };
        let (site, comments, home) =
            tokio::try_join!(read(SITE_PREFIX), read(COMMENTS_PREFIX), read(HOME_PREFIX))?;
        let file = home.as_ref().and_then(|home| home.body.get("value")?.as_str());
        let mut refusal =
            file.map(|file| format_refusal(name.as_str(), &format!("{file}: edit that file")));
        let mut initial = None;
        let (source, site, site_etag) = match site {
            Some(ControlResponse { body, etag }) => {
                let detail =
                    format!("site {name} has conflicting values: choose one on the Control page");
                (
                    Source::Control,
                    body.get("value").cloned().ok_or(Problem::new(Code::Conflict, detail))?,
                    etag,
                )
            }
            None => match edge_queries::find_site(nodes, &name).await? {
                Some(EdgeSite { edge, site, in_file }) => {
                    if let Some(in_file) = in_file {
                        let file_of_up = nodes.cluster().site_file.clone();
                        refusal = in_file.find_refusal(name.as_str(), &edge, file_of_up.as_deref());
                        initial = in_file.is_initial.then_some(in_file.value);
                    }
                    (Source::File, site, None)
                }
                None => (Source::New, Value::Null, None),
            },
        };
        let ControlResponse { body, etag } = comments.unwrap_or_default();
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
            refusal,
            initial,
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
    etag: &mut Option<HeaderValue>,
) -> Result<(), Problem> {
    let head = Request::put(format!("/v1/config/{key}"));
    let head = match &*etag {
        Some(etag) => head.header(IF_MATCH, etag),
        None => head.header(IF_NONE_MATCH, "*"),
    };
    let response = call_control(nodes, head, Some(json!({ "value": value }))).await?;
    *etag = response.and_then(|response| response.etag);
    Ok(())
}

/// Sends a request to the leader. Returns `None` if a read gets a 404.
pub(crate) async fn call_control(
    nodes: &Nodes,
    head: Builder,
    body: Option<Value>,
) -> Result<Option<ControlResponse>, Problem> {
    let node = nodes
        .find("control")
        .ok_or_else(|| Problem::new(Code::NotReady, "the cluster is not known yet"))?;
    let is_read = body.is_none();
    let body = body.map(|body| body.to_string()).unwrap_or_default();
    let request = head.header(CONTENT_TYPE, "application/json").body(body.into());
    let request = request.map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    let response = nodes.send(&node, request, TIMEOUT).await?;
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let code = match response.status() {
        status if status.is_success() => {
            return Ok(Some(ControlResponse { body, etag: response.headers().get(ETAG).cloned() }));
        }
        StatusCode::NOT_FOUND if is_read => return Ok(None),
        StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => Code::Conflict,
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Code::Forbidden,
        StatusCode::NOT_IMPLEMENTED => Code::NotOffered,
        status if status.is_client_error() => Code::BadRequest,
        _ => Code::Unreachable,
    };
    let detail = body.get("detail").and_then(Value::as_str);
    let mut detail = detail.map_or_else(|| response.status().to_string(), str::to_owned);
    let violations =
        body.get("violations").and_then(|all| Vec::<RuleViolation>::deserialize(all).ok());
    detail.extend(violations.iter().flatten().map(|item| format!("\n{}: {}", item.key, item.rule)));
    Err(Problem::new(code, detail))
}

pub(crate) async fn list_sites(nodes: &Nodes) -> Result<SiteList, Problem> {
    let summarize = |source, site: &Value| {
        let keys = ["hosts", "default", "origin", "origins"].into_iter();
        let settings = keys.filter_map(|key| Some((key.to_owned(), site.get(key)?.clone())));
        ListedSite { source, settings: settings.collect() }
    };
    let mut sites = BTreeMap::new();
    let mut after = Some(SITE_PREFIX.to_owned());
    while let Some(key) = after.take().filter(|key| key.starts_with(SITE_PREFIX)) {
        let response =
            call_control(nodes, Request::get(format!("/v1/config?after={key}")), None).await?;
        let page = Registers::deserialize(response.unwrap_or_default().body);
        let page = page.map_err(|error| Problem::new(Code::Unreachable, error.to_string()))?;
        for register in page.registers {
            let (key, site) = match register {
                Register::Single(single) => (single.key, summarize(Source::Control, &single.value)),
                Register::Conflict(all) => (all.key, summarize(Source::Conflict, &Value::Null)),
            };
            sites.extend(key.strip_prefix(SITE_PREFIX).map(|name| (name.to_owned(), site)));
        }
        after = page.next;
    }
    let others = edge_queries::list_sites(nodes, |name| !sites.contains_key(name)).await;
    sites.extend(others.into_iter().map(|(name, site)| (name, summarize(Source::File, &site))));
    Ok(SiteList { sites })
}
