//! `GET /v1/steer?from=LABEL|lat,lon|ip[&url=U]`: the edge for a client at that place, with the
//! reasons.
//!
//! Front doors use the same code, but also consider recent loads, which are not known here.
//!
//! # Invariants
//! - Visitors do not depend on a quorum: without a `Consistency` header, the replica answers from
//!   its own state.

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_control_front::refusal::Refusal;
use meridian_control_front::steering::client_location::{PlaceResult, parse_place};
use meridian_control_front::steering::nearest_edge::{Doubts, Map};
use meridian_control_node::response::{Answer, json};
use meridian_control_node::sys;
use meridian_control_wire::frame::Mode;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::steering::{ChosenEdge, Steering};

use crate::api::admin::nodes::list_edges;
use crate::api::input::parameter;
use crate::api::levels::{FIELD, Level, baseless, denied, unconfirmed};
use crate::api::route::Call;
use crate::context::Context;
use crate::replication::store::{Barrier, ReadLevel};

/// Answers with the requested consistency, and reports the actual one.
pub(super) async fn steer(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, request, begun, .. } = call;
    let (store, headers) = (context.store(DataClass::Health), request.headers());
    let level = match store.mode() {
        Mode::Cp if !headers.contains_key("consistency") => Level::Read(ReadLevel::Local),
        mode => Level::read(headers, mode)?,
    };
    let barrier = match level {
        Level::Read(level) if level != ReadLevel::Local => store.barrier(level).await,
        _ => {
            if !store.has_recovered() {
                // Right after a restart it may know too few edges; without a quorum they must do.
                drop(store.catch_up().await);
            }
            Ok(unconfirmed(store))
        }
    };
    let header =
        |barrier: &Barrier| level.field(barrier, sys::now().saturating_duration_since(begun));
    let barrier = barrier.map_err(|error| denied(error).with(FIELD, header(&baseless(store))))?;
    let mut answer = rank_edges(context, request.uri().query())?;
    answer.headers_mut().insert(FIELD, header(&barrier));
    Ok(answer)
}

/// Returns the ranking; `edge` is `null` if no edge is usable.
fn rank_edges(context: &Context, query: Option<&str>) -> Result<Answer, Refusal> {
    let rule = "must be a label such as fra, lat,lon such as 50.03,8.57, or an IP address";
    let from = parameter(query, "from").ok_or_else(|| {
        Refusal::new(ErrorCode::BadRequest, format!("the parameter from is missing: it {rule}"))
    })??;
    let url = parameter(query, "url").transpose()?;
    let steering = context.steering.load();
    let doubts = Doubts { full_at: steering.full_at, ..Doubts::default() };
    let map = Map::doubting(&list_edges(context), &doubts);
    let asker = match parse_place(&from, &steering.prefixes, |region| map.locate(region)) {
        PlaceResult::Place(asker) => asker,
        PlaceResult::Uncharted(address) => {
            let detail = format!("no [[prefix]] of this replica covers {address}");
            return Err(Refusal::new(ErrorCode::NotFound, detail));
        }
        PlaceResult::Nonsense => {
            let detail = format!("from = {from:?}: {rule}");
            return Err(Refusal::new(ErrorCode::BadRequest, detail));
        }
    };
    let ranking = map.ranking(&asker, target(url.as_deref().unwrap_or("/")));
    let edge = ranking.iter().find(|ranked| ranked.usable).map(|ranked| ChosenEdge {
        name: ranked.edge.clone(),
        url: ranked.url.clone(),
        region: ranked.region.clone(),
    });
    let location = asker.location;
    Ok(json(StatusCode::OK, &Steering { from, location, edge, ranking }))
}

/// Path and query of a URL or of a path: front doors hash these.
fn target(url: &str) -> &str {
    if url.starts_with('/') {
        return url;
    }
    let Some((_, rest)) = url.split_once("://") else { return url };
    rest.find('/').and_then(|at| rest.get(at..)).unwrap_or("/")
}

#[cfg(test)]
mod tests {
    use super::target;

    #[test]
    fn uses_the_path_and_query_of_a_url() {
        let rows = [
            ("http://127.0.0.1:8080/a?b", "/a?b"),
            ("https://shop.example", "/"),
            ("/a?b=http://c/d", "/a?b=http://c/d"),
            ("/a", "/a"),
        ];
        for (url, want) in rows {
            assert_eq!(target(url), want);
        }
    }
}
