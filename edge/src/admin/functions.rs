//! `/v1/functions/{name}`: a site's function, its rejected code, and its log.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use http::{Response, StatusCode};
use meridian_config::shared::Scope;
use meridian_config::units::CodeName;
use meridian_control_wire::function::{
    FunctionCounts, FunctionLog, FunctionLogLine, FunctionView, RejectedCode,
};
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::function_runtime::activity::{
    FunctionActivity, FunctionOutcome, VersionCounters,
};
use meridian_edge_proxy::function_runtime::code_store::CodeError;
use meridian_edge_proxy::respond::problem;
use meridian_edge_proxy::site::function::SiteFunction;

use crate::admin::handlers::{Admin, SyncCall, auth_error_response, json_response};

fn build_rejected_code(version: String, error: Option<CodeError>) -> RejectedCode {
    let (line, column) = error.as_ref().map(|cause| (cause.line, cause.column)).unwrap_or_default();
    RejectedCode { version, message: error.map(|cause| cause.message), line, column }
}

fn list_version_counts(activity: &FunctionActivity) -> Vec<FunctionCounts> {
    let to_counts = |(name, counters): (CodeName, Arc<VersionCounters>)| {
        let failed =
            FunctionOutcome::ALL.iter().filter(|outcome| **outcome != FunctionOutcome::Answered);
        FunctionCounts {
            version: name.to_string(),
            answered: counters.get(FunctionOutcome::Answered),
            failed: failed.map(|outcome| counters.get(*outcome)).sum(),
            cpu_seconds: counters.cpu_time().as_secs_f64(),
        }
    };
    activity.versions().into_iter().map(to_counts).collect()
}

impl Admin {
    /// `GET /v1/functions/{name}`.
    pub(super) fn get_function(&self, call: &SyncCall<'_>) -> Response<Body> {
        if let Err(denial) = self.authorize(call.headers, Scope::Operate) {
            return auth_error_response(call.method, &denial);
        }
        let sites = self.edge.sites.load();
        let code_store = &self.edge.functions.code_store;
        let Some(site) = sites.by_name(call.name) else { return site_not_found(call) };
        let function = site.function.as_deref();
        let file = function.and_then(SiteFunction::watched_file);
        let pushed_rejection = code_store.rejected_update(call.name);
        let pushed_rejection = pushed_rejection
            .map(|rejection| build_rejected_code(rejection.code.to_string(), rejection.error));
        let file_rejection = file.and_then(|file| file.rejected_code());
        let file_rejection =
            file_rejection.map(|(name, error)| build_rejected_code(name.to_string(), Some(error)));
        json_response(&FunctionView {
            edge: self.edge.name.clone(),
            version: function
                .and_then(SiteFunction::main_version)
                .map(|version| version.name.to_string()),
            canaries: function.into_iter().flat_map(SiteFunction::canaries).collect(),
            file: file.map(|file| file.path.display().to_string()),
            refused: pushed_rejection.or(file_rejection),
            versions: list_version_counts(&code_store.activity(call.name)),
        })
    }

    /// `GET /v1/functions/{name}/log?from=N`.
    pub(super) fn get_function_log(&self, call: &SyncCall<'_>) -> Response<Body> {
        if let Err(denial) = self.authorize(call.headers, Scope::Operate) {
            return auth_error_response(call.method, &denial);
        }
        let from = match call.query.strip_prefix("from=").map(str::parse) {
            None if call.query.is_empty() => 0,
            Some(Ok(from)) => from,
            _ => {
                let detail = "the only parameter is from=N, the number of a line";
                return problem(call.method, StatusCode::BAD_REQUEST, "bad_request", detail);
            }
        };
        if self.edge.sites.load().by_name(call.name).is_none() {
            return site_not_found(call);
        }
        let (lines, next) = self.edge.functions.code_store.activity(call.name).lines_from(from);
        let to_unix_ms =
            |at: SystemTime| at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let lines = lines.into_iter().map(|line| FunctionLogLine {
            at_unix_ms: u64::try_from(to_unix_ms(line.at)).unwrap_or(u64::MAX),
            version: line.version,
            text: line.text,
        });
        json_response(&FunctionLog { lines: lines.collect(), next })
    }
}

fn site_not_found(call: &SyncCall<'_>) -> Response<Body> {
    let detail = format!("this edge has no site {}", call.name);
    problem(call.method, StatusCode::NOT_FOUND, "not_found", &detail)
}
