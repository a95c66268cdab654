//! The routes of the admin listener: a new endpoint needs a row here and a handler.

use std::pin::Pin;

use http::Response;
use meridian_config::shared::Scope;
use meridian_control_wire::edge_admin::{
    BreakerRequest, BreakerView, EdgePurgeReceipt, SignatureRequest, SignatureView, StoreView,
    StoredReceipt, SweepReceipt,
};
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::endpoint::{Access, Endpoint, Parameter};
use meridian_control_wire::explain::Explanation;
use meridian_control_wire::function::{FunctionLog, FunctionView};
use meridian_control_wire::openapi;
use meridian_control_wire::outage::{OutageQuery, OutageVerdicts, Rehearsal, RehearsalRequest};
use meridian_control_wire::purge::{PurgeHistory, PurgeSpec};
use meridian_control_wire::reload::ReloadReceipt;
use meridian_control_wire::seed::{SeedOrder, SeedUrl, SeedView, Seeds, TOTAL};
use meridian_control_wire::series::EdgeSeries;
use meridian_control_wire::site_change::{LossQuery, LossVerdict, SiteInFile, SitePreview};
use meridian_control_wire::steering::QueryPolicies;
use meridian_control_wire::traffic::{EdgeTraffic, TailPage, UnstablePage};
use meridian_control_wire::trial::{TrialReport, TrialRequest};
use meridian_control_wire::uncounted::UncountedMark;
use meridian_control_wire::upgrade::UpgradeReceipt;
use meridian_edge_proxy::downstream::body::Body;
use serde_json::Value;

use crate::admin::handlers::{Admin, AsyncCall, SyncCall, json_response, text_response};

/// An endpoint and its handler.
pub(super) struct Route {
    /// The endpoint's description for routing and for the OpenAPI document.
    pub(super) endpoint: Endpoint,
    pub(super) handler: Handler,
}

pub(super) enum Handler {
    /// Responds synchronously.
    Immediate(fn(&Admin, &SyncCall<'_>) -> Response<Body>),
    /// Reads the request body or the disk first.
    Async(fn(Admin, AsyncCall) -> ResponseFuture),
}

type ResponseFuture = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

impl AsRef<Endpoint> for Route {
    fn as_ref(&self) -> &Endpoint {
        &self.endpoint
    }
}

/// The OpenAPI document of the edge's admin API.
pub(crate) fn build_openapi() -> Value {
    let endpoints = Vec::from_iter(ROUTES.iter().map(|route| route.endpoint.with_read_access()));
    openapi::build_document("Meridian edge admin API", &endpoints)
}

const OPERATE: &[Access] = &[Access::Token(Scope::Operate)];
const PURGE: &[Access] = &[Access::Token(Scope::Purge)];
const PUBLISH: &[Access] = &[Access::Token(Scope::Publish)];

/// All endpoints. Endpoints with the same path are adjacent, `GET` first.
pub(super) const ROUTES: &[Route] = &[
    Route {
        endpoint: Endpoint::get("/v1/status", "Returns the status of this edge")
            .parameters(&[Parameter::query(
                "check",
                "`origins`: first connects to origins that were not checked in the last 10 \
                 seconds, which takes up to 5 seconds",
            )])
            .returns::<EdgeStatus>(),
        handler: Handler::Async(|admin, call| Box::pin(admin.get_status(call))),
    },
    Route {
        endpoint: Endpoint::get("/v1/explain", "Explains what this edge does with a URL")
            .parameters(&[
                Parameter::query("url", "A URL, or a path of the default site").required(),
                Parameter::query("header", "A request header, `Name: value`; may be repeated"),
            ])
            .returns::<Explanation>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.get_explanation(change))),
    },
    Route {
        endpoint: Endpoint::get("/v1/store", "Counts the cached responses").returns::<StoreView>(),
        handler: Handler::Immediate(Admin::get_store),
    },
    Route {
        endpoint: Endpoint::get("/v1/stored", "Lists cached URLs, the most used first")
            .parameters(&[Parameter::query("most", "Maximum number of URLs, up to 10000")])
            .returns::<Vec<SeedUrl>>(),
        handler: Handler::Async(|admin, call| Box::pin(admin.list_stored(call))),
    },
    Route {
        endpoint: Endpoint::change(
            "PUT",
            "/v1/stored",
            PUBLISH,
            "Uploads a response into the cache",
        )
        .parameters(&[
            Parameter::query("url", "Its URL").required(),
            Parameter::query("pin_until", "Pin it until this time, even if the cache is full"),
            Parameter::header("Repr-Digest", "The expected hash of the body (RFC 9530)"),
        ])
        .takes_content("application/octet-stream")
        .statuses(&[201])
        .returns::<StoredReceipt>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.upload_response(change))),
    },
    Route {
        endpoint: Endpoint::get("/v1/sites/{name}", "Shows the configuration of a site")
            .access(OPERATE)
            .parameters(&[Parameter::query("secrets", "`stored`: no placeholders for secrets")])
            .returns::<Value>(),
        handler: Handler::Immediate(Admin::get_site),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/sites/{name}/preview",
            OPERATE,
            "Reports what another version of a site would change and purge",
        )
        .takes::<Value>()
        .returns::<SitePreview>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.preview_site(change))),
    },
    Route {
        endpoint: Endpoint::get("/v1/sites/{name}/file", "Shows a site of the edge's own files")
            .access(OPERATE)
            .returns::<SiteInFile>(),
        handler: Handler::Immediate(Admin::get_file_site),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/loss-checks",
            OPERATE,
            "Reports whether a step would purge a whole site while its origins are down",
        )
        .takes::<LossQuery>()
        .returns::<LossVerdict>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.check_loss(change))),
    },
    Route {
        endpoint: Endpoint::get(
            "/v1/query-policies",
            "Lists the query parameters in the cache keys of each site",
        )
        .returns::<QueryPolicies>(),
        handler: Handler::Immediate(Admin::get_query_policies),
    },
    Route {
        endpoint: Endpoint::get("/v1/series", "Counts the responses to clients over time")
            .parameters(&[
                Parameter::query("range", "`5m`, `1h` or `24h`; default `5m`"),
                Parameter::query("site", "The name of a site; default: all sites"),
            ])
            .returns::<EdgeSeries>(),
        handler: Handler::Immediate(Admin::get_series),
    },
    Route {
        endpoint: Endpoint::get("/v1/traffic", "Shows why requests miss, top lists and history")
            .access(OPERATE)
            .parameters(&[
                Parameter::query("site", "The name of a site; default: all sites"),
                Parameter::query("top", "Rows of each top list; default 20"),
                Parameter::query("minutes", "Minutes of history; default: a day"),
                Parameter::query("since", "With `change`, totals begin at a site's last change"),
            ])
            .returns::<EdgeTraffic>(),
        handler: Handler::Immediate(Admin::get_traffic),
    },
    Route {
        endpoint: Endpoint::get("/v1/traffic/tail", "Lists the requests since the last poll")
            .access(OPERATE)
            .parameters(&[
                Parameter::query("from", "`next` of the last response; default: from now on"),
                Parameter::query("site", "The name of a site"),
                Parameter::query("outcome", "An outcome, such as `hit`"),
                Parameter::query("cause", "The cause of a miss, such as `expired`"),
                Parameter::query("status", "A status such as `404`, or a class such as `5xx`"),
                Parameter::query("path", "A prefix of the path"),
                Parameter::query("client", "A client address"),
            ])
            .returns::<TailPage>(),
        handler: Handler::Immediate(Admin::get_tail),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/comparisons/{name}",
            OPERATE,
            "Fetches pages of a site twice, to find those that differ between identical requests",
        )
        .returns::<Vec<UnstablePage>>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.compare_pages(change))),
    },
    Route {
        endpoint: Endpoint::get("/v1/trials/{name}", "Shows the trial of a site")
            .access(OPERATE)
            .returns::<TrialReport>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.handle_trial(change))),
    },
    Route {
        endpoint: Endpoint::change(
            "PUT",
            "/v1/trials/{name}",
            OPERATE,
            "Evaluates a proposed site in the shadow of live traffic",
        )
        .takes::<TrialRequest>()
        .returns::<TrialReport>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.handle_trial(change))),
    },
    Route {
        endpoint: Endpoint::change("DELETE", "/v1/trials/{name}", OPERATE, "Ends a trial")
            .returns::<TrialReport>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.handle_trial(change))),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/outage",
            OPERATE,
            "Reports which URLs this edge would answer without its origins",
        )
        .takes::<OutageQuery>()
        .returns::<OutageVerdicts>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.report_outage(change))),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/rehearsals",
            OPERATE,
            "Signs a mark whose requests are answered as in an origin outage",
        )
        .takes::<RehearsalRequest>()
        .returns::<Rehearsal>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.start_rehearsal(change))),
    },
    Route {
        endpoint: Endpoint::get("/v1/functions/{name}", "Shows the function of a site")
            .access(OPERATE)
            .returns::<FunctionView>(),
        handler: Handler::Immediate(Admin::get_function),
    },
    Route {
        endpoint: Endpoint::get(
            "/v1/functions/{name}/log",
            "Shows the last lines that the function of a site has logged",
        )
        .access(OPERATE)
        .parameters(&[Parameter::query("from", "The number of the first line")])
        .returns::<FunctionLog>(),
        handler: Handler::Immediate(Admin::get_function_log),
    },
    Route {
        endpoint: Endpoint::get("/v1/seeds", "Lists the seeds of an edge without a control plane")
            .returns::<Seeds>(),
        handler: Handler::Immediate(Admin::list_seeds),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/seeds",
            PUBLISH,
            "Prefetches URLs at this edge, if it has no control plane",
        )
        .parameters(&[
            Parameter::header("Idempotency-Key", "A repeated request starts no other seed"),
            TOTAL,
        ])
        .takes::<SeedOrder>()
        .statuses(&[202])
        .returns::<SeedView>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.create_seed(change))),
    },
    Route {
        endpoint: Endpoint::get("/v1/seeds/{id}", "Shows the progress of a seed")
            .returns::<SeedView>(),
        handler: Handler::Immediate(Admin::handle_seed),
    },
    Route {
        endpoint: Endpoint::change("DELETE", "/v1/seeds/{id}", PUBLISH, "Cancels a seed")
            .returns::<SeedView>(),
        handler: Handler::Immediate(Admin::handle_seed),
    },
    Route {
        endpoint: Endpoint::get(
            "/v1/purges",
            "Lists the last purges of an edge without a control plane, the oldest first",
        )
        .access(PURGE)
        .parameters(&[Parameter::query("after", "Only those after this position")])
        .returns::<PurgeHistory>(),
        handler: Handler::Immediate(Admin::list_purges),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/purges",
            PURGE,
            "Purges cached responses of this edge, if it has no control plane",
        )
        .takes::<PurgeSpec>()
        .returns::<EdgePurgeReceipt>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.purge(change))),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/sweeps",
            OPERATE,
            "Removes purged responses from the cache now, and counts them",
        )
        .returns::<SweepReceipt>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.sweep(change))),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/reload",
            OPERATE,
            "Applies the changed configuration file, and names the keys that need a restart",
        )
        .parameters(&[
            Parameter::query(
                "files",
                "A hash from `meridian reload --control`: 412 while the edge has other files",
            ),
            Parameter::query(
                "force",
                "`true`: purges a whole site even while its origins are down",
            ),
        ])
        .returns::<ReloadReceipt>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.reload(change))),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/upgrade",
            OPERATE,
            "Starts the binary that is now on disk, and hands over to it",
        )
        .returns::<UpgradeReceipt>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.upgrade(change))),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/signatures",
            OPERATE,
            "Signs a URL with the key of its site's rule",
        )
        .takes::<SignatureRequest>()
        .returns::<SignatureView>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.sign(change))),
    },
    Route {
        endpoint: Endpoint::get("/v1/origins/{name}/breaker", "Shows the breaker of an origin")
            .returns::<BreakerView>(),
        handler: Handler::Immediate(Admin::get_breaker),
    },
    Route {
        endpoint: Endpoint::change(
            "PUT",
            "/v1/origins/{name}/breaker",
            OPERATE,
            "Forces the breaker of an origin open or closed, or resets it",
        )
        .takes::<BreakerRequest>()
        .returns::<BreakerView>(),
        handler: Handler::Async(|admin, change| Box::pin(admin.set_breaker(change))),
    },
    Route {
        endpoint: Endpoint::get(
            "/v1/uncounted",
            "Returns the Meridian-Uncounted value that excludes a request from all statistics",
        )
        .returns::<UncountedMark>(),
        handler: Handler::Immediate(Admin::get_uncounted_marker),
    },
    Route {
        endpoint: Endpoint::get("/v1/openapi.json", "Describes this API").returns::<Value>(),
        handler: Handler::Immediate(|_admin, _call| json_response(&build_openapi())),
    },
    Route {
        endpoint: Endpoint::get("/metrics", "Metrics of this edge")
            .returns_content("application/openmetrics-text"),
        handler: Handler::Immediate(Admin::get_metrics),
    },
    Route {
        endpoint: Endpoint::get("/healthz", "Succeeds while the edge runs")
            .returns_content("text/plain"),
        handler: Handler::Immediate(|_admin, _call| text_response("text/plain", "ok\n".to_owned())),
    },
    Route {
        endpoint: Endpoint::get("/readyz", "Succeeds while the edge accepts clients")
            .returns_content("text/plain"),
        handler: Handler::Immediate(Admin::get_readiness),
    },
];
