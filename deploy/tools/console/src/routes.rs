//! The routes of the API: a new endpoint needs a row here, and an arm in `service`.

use meridian_control_wire::endpoint::{Access, Endpoint, Parameter};
use meridian_control_wire::openapi;
use meridian_control_wire::site_history::RollbackRequest;
use meridian_report::outage;
use meridian_report::problems::ProblemList;
use meridian_report::series::SeriesView;
use meridian_report::traffic::Report;
use serde_json::Value;

use crate::edge_traffic::Tail;
use crate::edges::{EdgeExplanation, OriginsView, StoresView};
use crate::events::{EventList, PurgesWithSites};
use crate::lab::record::LabView;
use crate::lab::{StartRequest, StepRequest};
use crate::load_tests::request::LoadRequest;
use crate::load_tests::{LoadList, LoadView};
use crate::partitions::{ChangedLinks, CutRequest};
use crate::purges::{TypedPurge, TypedPurgeResult};
use crate::sites::changes::{RolloutStart, SiteApplied, SiteRemoved, SiteSaved};
use crate::sites::stored::SiteList;
use crate::sites::trials::Trial;
use crate::sites::{SiteCheck, SiteEdit, SiteState, SiteText, TrialStart};
use crate::test_request::{TestRequest, TestResult};

/// An endpoint and its operation.
pub(crate) struct Route {
    pub(crate) endpoint: Endpoint,
    pub(crate) operation: Operation,
}

/// The operation that a route performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Live,
    TestRequest,
    Cut,
    HealCuts,
    ListLoads,
    StartLoad,
    ShowLoad,
    StopLoad,
    ShowLab,
    StartExperiment,
    ShowExperiment,
    EndExperiment,
    RunStep,
    ShowOrigins,
    ShowCaches,
    Explain,
    ShowProblems,
    ShowSeries,
    ListEvents,
    ListPurges,
    Purge,
    ShowTraffic,
    PollTail,
    ShowOutage,
    Site(SiteAction),
    Proxy,
    OpenApi,
}

/// The operation of a route below `/v1/sites`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SiteAction {
    List,
    Read,
    Save,
    Remove,
    Check,
    ShowState,
    RollOut,
    RollBack,
    PollTrial,
    StartTrial,
    StopTrial,
}

impl AsRef<Endpoint> for Route {
    fn as_ref(&self) -> &Endpoint {
        &self.endpoint
    }
}

/// The OpenAPI document of the console.
pub(crate) fn build_openapi() -> Value {
    openapi::build_document("Meridian console API", ROUTES.iter().map(|route| &route.endpoint))
}

const KEY: &[Access] = &[Access::ConsoleKey];
const RANGE: Parameter = Parameter::query("range", "`5m`, `1h` or `24h`. Default: `5m`");
const SITE: Parameter = Parameter::query("site", "Default: all sites");
const TRIAL_ID: &[Parameter] = &[Parameter::query("id", "The id that started the trial")];

const fn get(path: &'static str, summary: &'static str) -> Endpoint {
    Endpoint::get(path, summary).access(KEY)
}

const fn change(method: &'static str, path: &'static str, summary: &'static str) -> Endpoint {
    Endpoint::change(method, path, KEY, summary)
}

/// All endpoints. Endpoints with the same path are adjacent, `GET` first.
pub(crate) static ROUTES: &[Route] = &[
    Route {
        endpoint: get(
            "/v1/live",
            "Streams events: cluster, second, change, load, waits, and answer for watched paths",
        )
        .parameters(&[
            Parameter::query(
                "watch",
                "A path of this API, escaped: its response is sent whenever it changes; may be \
                 repeated",
            ),
            Parameter::header(
                "Last-Event-ID",
                "Resume after this event, if it is from the last 300 s",
            ),
        ])
        .returns_content("text/event-stream"),
        operation: Operation::Live,
    },
    Route {
        endpoint: change("POST", "/v1/ask", "Requests a page like a client in a region")
            .takes::<TestRequest>()
            .returns::<TestResult>(),
        operation: Operation::TestRequest,
    },
    Route {
        endpoint: change("POST", "/v1/cuts", "Cuts a region off from the others")
            .takes::<CutRequest>()
            .returns::<ChangedLinks>(),
        operation: Operation::Cut,
    },
    Route {
        endpoint: change("DELETE", "/v1/cuts", "Heals all links").returns::<ChangedLinks>(),
        operation: Operation::HealCuts,
    },
    Route {
        endpoint: get("/v1/loads", "Lists the load tests since the console started")
            .returns::<LoadList>(),
        operation: Operation::ListLoads,
    },
    Route {
        endpoint: change("POST", "/v1/loads", "Runs `meridian load`, one at a time")
            .takes::<LoadRequest>()
            .statuses(&[201])
            .returns::<LoadView>(),
        operation: Operation::StartLoad,
    },
    Route {
        endpoint: get("/v1/loads/{id}", "Shows a load test, with its report").returns::<LoadView>(),
        operation: Operation::ShowLoad,
    },
    Route {
        endpoint: change("DELETE", "/v1/loads/{id}", "Stops a load test").returns::<LoadView>(),
        operation: Operation::StopLoad,
    },
    Route {
        endpoint: get("/v1/lab", "Shows the last experiment; null if there was none")
            .returns::<Option<LabView>>(),
        operation: Operation::ShowLab,
    },
    Route {
        endpoint: change("POST", "/v1/lab", "Starts an experiment, and ends the previous one")
            .takes::<StartRequest>()
            .returns::<LabView>(),
        operation: Operation::StartExperiment,
    },
    Route {
        endpoint: get("/v1/lab/{id}", "Shows an experiment").returns::<LabView>(),
        operation: Operation::ShowExperiment,
    },
    Route {
        endpoint: change("DELETE", "/v1/lab/{id}", "Ends an experiment, and undoes its faults")
            .returns::<LabView>(),
        operation: Operation::EndExperiment,
    },
    Route {
        endpoint: change("POST", "/v1/lab/{id}/steps", "Runs a step of an experiment")
            .takes::<StepRequest>()
            .returns::<LabView>(),
        operation: Operation::RunStep,
    },
    Route {
        endpoint: get(
            "/v1/origins",
            "Shows the origins as the edges see them, the failing ones first",
        )
        .returns::<OriginsView>(),
        operation: Operation::ShowOrigins,
    },
    Route {
        endpoint: get("/v1/stores", "Shows the cache usage of each edge").returns::<StoresView>(),
        operation: Operation::ShowCaches,
    },
    Route {
        endpoint: get(
            "/v1/explain",
            "Explains a URL at the edge of each region that gets its requests",
        )
        .parameters(&[
            Parameter::query("url", "A URL or a path"),
            Parameter::query("region", "Explain it at all edges of this region instead"),
        ])
        .returns::<Vec<EdgeExplanation>>(),
        operation: Operation::Explain,
    },
    Route {
        endpoint: get("/v1/problems", "Lists the problems of `status --check`, worst first")
            .returns::<ProblemList>(),
        operation: Operation::ShowProblems,
    },
    Route {
        endpoint: get("/v1/series", "Shows requests, bytes, statuses and latency over time")
            .parameters(&[RANGE, SITE, Parameter::query("region", "Default: all regions")])
            .returns::<SeriesView>(),
        operation: Operation::ShowSeries,
    },
    Route {
        endpoint: get("/v1/events", "Lists purges, site changes and rollouts")
            .parameters(&[RANGE, SITE])
            .returns::<EventList>(),
        operation: Operation::ListEvents,
    },
    Route {
        endpoint: get("/v1/purges", "Lists the last purges with their sites")
            .returns::<PurgesWithSites>(),
        operation: Operation::ListPurges,
    },
    Route {
        endpoint: change("POST", "/v1/purges", "Purges a selector as `meridian purge` reads it")
            .takes::<TypedPurge>()
            .returns::<TypedPurgeResult>(),
        operation: Operation::Purge,
    },
    Route {
        endpoint: get(
            "/v1/traffic",
            "Shows the causes of misses, top lists and history of all edges",
        )
        .parameters(&[
            Parameter::query("site", "Default: the only site with traffic, or else all sites"),
            Parameter::query("top", "The number of rows of each top list"),
            Parameter::query("minutes", "The length of the history, up to 1440"),
        ])
        .returns::<Report>(),
        operation: Operation::ShowTraffic,
    },
    Route {
        endpoint: get("/v1/traffic/tail", "Lists the requests at all edges since the last poll")
            .parameters(&[
                Parameter::query("from", "The `next` of the last response. Default: from now on"),
                Parameter::query("site", "Only this site"),
                Parameter::query("outcome", "Only this outcome, such as `hit` or `uri-miss`"),
                Parameter::query("cause", "Only misses with this cause, such as `expired`"),
                Parameter::query("status", "Only this status or class: `404`, `5xx`"),
                Parameter::query("path", "Only paths with this prefix"),
                Parameter::query("client", "Only this client address"),
            ])
            .returns::<Tail>(),
        operation: Operation::PollTail,
    },
    Route {
        endpoint: get(
            "/v1/outage",
            "Shows what each region would answer if the origins failed now",
        )
        .parameters(&[
            SITE,
            Parameter::query("after", "How long the outage has lasted, such as `1h`"),
            Parameter::query("url", "One URL or path to check in place of the top lists"),
        ])
        .returns::<outage::Report>(),
        operation: Operation::ShowOutage,
    },
    Route {
        endpoint: get("/v1/sites", "Lists the sites").returns::<SiteList>(),
        operation: Operation::Site(SiteAction::List),
    },
    Route {
        endpoint: get("/v1/sites/{name}", "Shows a site as a site file").returns::<SiteText>(),
        operation: Operation::Site(SiteAction::Read),
    },
    Route {
        endpoint: change("PUT", "/v1/sites/{name}", "Saves a site file")
            .takes::<SiteEdit>()
            .returns::<SiteSaved>(),
        operation: Operation::Site(SiteAction::Save),
    },
    Route {
        endpoint: change("DELETE", "/v1/sites/{name}", "Removes a site from the control plane")
            .parameters(&[Parameter::query("version", "The version that was read")])
            .returns::<SiteRemoved>(),
        operation: Operation::Site(SiteAction::Remove),
    },
    Route {
        endpoint: change("POST", "/v1/sites/{name}/check", "Checks a site file at all edges")
            .takes::<SiteEdit>()
            .returns::<SiteCheck>(),
        operation: Operation::Site(SiteAction::Check),
    },
    Route {
        endpoint: get("/v1/sites/{name}/state", "Shows which edges use a site, and its rollout")
            .returns::<SiteState>(),
        operation: Operation::Site(SiteAction::ShowState),
    },
    Route {
        endpoint: change("POST", "/v1/sites/{name}/rollout", "Rolls a site file out in stages")
            .takes::<RolloutStart>()
            .returns::<SiteSaved>(),
        operation: Operation::Site(SiteAction::RollOut),
    },
    Route {
        endpoint: change("POST", "/v1/sites/{name}/rollback", "Restores a revision of a site")
            .takes::<RollbackRequest>()
            .returns::<SiteApplied>(),
        operation: Operation::Site(SiteAction::RollBack),
    },
    Route {
        endpoint: get("/v1/sites/{name}/trial", "Shows a trial")
            .parameters(TRIAL_ID)
            .returns::<Trial>(),
        operation: Operation::Site(SiteAction::PollTrial),
    },
    Route {
        endpoint: change("PUT", "/v1/sites/{name}/trial", "Tries a site file on live traffic")
            .takes::<TrialStart>()
            .returns::<Trial>(),
        operation: Operation::Site(SiteAction::StartTrial),
    },
    Route {
        endpoint: change("DELETE", "/v1/sites/{name}/trial", "Stops a trial")
            .parameters(TRIAL_ID)
            .returns::<Trial>(),
        operation: Operation::Site(SiteAction::StopTrial),
    },
    Route {
        endpoint: get(
            "/v1/nodes/{path}",
            "Proxies a request: the path is a node name followed by a path of its API; control is \
             the leader",
        )
        .returns::<Value>(),
        operation: Operation::Proxy,
    },
    Route {
        endpoint: change("POST", "/v1/nodes/{path}", "Proxies a request that changes something")
            .takes::<Value>()
            .returns::<Value>(),
        operation: Operation::Proxy,
    },
    Route {
        endpoint: change("PUT", "/v1/nodes/{path}", "Proxies a request that changes something")
            .takes::<Value>()
            .returns::<Value>(),
        operation: Operation::Proxy,
    },
    Route {
        endpoint: get("/v1/openapi.json", "Describes this API").returns::<Value>(),
        operation: Operation::OpenApi,
    },
];
