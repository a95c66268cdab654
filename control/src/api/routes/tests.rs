//! The table of routes: every path has one row, and answers with the right engine.

use meridian_config::control::consistency::DataClass;
use meridian_control_wire::endpoint::RouteMatch;

use super::{ROUTES, resource_labels};

fn class(path: &str, mix: &str) -> DataClass {
    match RouteMatch::find(ROUTES, "GET", path) {
        RouteMatch::Route(route, _) | RouteMatch::MethodNotAllowed(route, _) => {
            route.data.class(mix.parse().unwrap())
        }
        RouteMatch::NotFound => panic!("there is no {path}"),
    }
}

#[test]
fn each_resource_has_one_label() {
    let mut labels = resource_labels();
    let count = labels.len();
    labels.sort_unstable();
    labels.dedup();
    assert_eq!(labels.len(), count);
    for path in ["/v1/regions/fra", "/v1/conflict", "/v1/readyz", "/v2/edges", "/", "*", ""] {
        assert!(matches!(RouteMatch::find(ROUTES, "GET", path), RouteMatch::NotFound), "{path}");
    }
}

#[test]
fn unsupported_methods_get_a_list_of_allowed_ones() {
    let rows = [
        ("/v1/purges", "GET, HEAD, POST"),
        ("/v1/config/a", "GET, HEAD, PUT, DELETE"),
        ("/v1/edge/fra-1/stream", "GET"), // a HEAD request would never end
        ("/v1/edges/fra-1", "DELETE"),
    ];
    for (path, want) in rows {
        match RouteMatch::find(ROUTES, "PATCH", path) {
            RouteMatch::MethodNotAllowed(_, allowed) => assert_eq!(allowed, want, "{path}"),
            other => panic!("{path}: {other:?}"),
        }
    }
}

#[test]
fn the_class_of_data_selects_the_engine() {
    let rows = [
        ("/v1/purges", "purges=ap,config=ap", DataClass::Purges),
        ("/v1/edge/fra-1/ping", "purges=ap,config=ap", DataClass::Purges),
        ("/v1/config/site/shop", "purges=ap,config=ap", DataClass::Config),
        ("/v1/edges", "purges=ap,config=ap", DataClass::Health),
        ("/v1/conflicts", "purges=ap,config=ap", DataClass::Purges),
        ("/v1/conflicts", "config=ap", DataClass::Config),
        ("/v1/admin/members", "cp", DataClass::Config),
        ("/v1/admin/members", "purges=ap", DataClass::Config),
        ("/v1/admin/members", "purges=ap,config=ap", DataClass::Health),
        ("/v1/admin/members", "ap", DataClass::Purges),
    ];
    for (path, mix, want) in rows {
        assert_eq!(class(path, mix), want, "{path} {mix}");
    }
}
