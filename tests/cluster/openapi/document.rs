//! Compares the OpenAPI documents of a control replica, an edge and a console with their answers.

use bytes::Bytes;
use http::Method;
use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::openapi::schema::Document;

/// Every endpoint of a control replica.
const CONTROL: &str = "\
    GET /healthz, GET /metrics, GET /readyz, POST /ap/copy, POST /ap/exchange, POST /raft/{rpc}, \
    GET /v1/ca, POST /v1/invitations, POST /v1/joins, POST /v1/renewals, GET /v1/replicas, \
    POST /v1/upgrade, GET /v1/targets, GET /v1/cluster-backup, POST /v1/certificates/{site}/renew, \
    GET /v1/nodes, DELETE /v1/nodes/{name}, PUT /v1/edges/{id}/intent, \
    GET /v1/admin/members, POST /v1/admin/members, POST /v1/admin/snapshot, \
    POST /v1/admin/transfer-leader, GET /v1/config, DELETE /v1/config/{key}, GET /v1/config/{key}, \
    PUT /v1/config/{key}, GET /v1/conflicts, POST /v1/conflicts/{key}/resolve, \
    POST /v1/edge/{id}/ack, POST /v1/edge/{id}/beat, POST /v1/edge/{id}/limits, \
    GET /v1/edge/{id}/peers, \
    POST /v1/edge/{id}/ping, POST /v1/edge/{id}/seeds, GET /v1/edge/{id}/stream, GET /v1/edges, \
    POST /v1/edges, DELETE /v1/edges/{id}, GET /v1/edges/{id}/explain, GET /v1/observations, GET /v1/openapi.json, \
    GET /v1/pacelc, GET /v1/purges, POST /v1/purges, GET /v1/purges/{id}, GET /v1/regions, \
    PUT /v1/regions/{region}/intent, POST /v1/reload, GET /v1/seeds, POST /v1/seeds, DELETE /v1/seeds/{id}, \
    GET /v1/seeds/{id}, GET /v1/status, GET /v1/steer, GET /v1/tls, \
    GET /v1/sites/{name}/history, GET /v1/sites/{name}/diff, POST /v1/sites/{name}/rollback, \
    GET /v1/sites/{name}/rollout, POST /v1/sites/{name}/rollout, \
    POST /v1/sites/{name}/rollout/promote, POST /v1/sites/{name}/rollout/abort, \
    GET /v1/tls/hosts, GET /v1/query-policies";

/// Every endpoint of an edge's admin listener.
const EDGE: &str = "\
    GET /healthz, GET /metrics, GET /readyz, GET /v1/explain, GET /v1/openapi.json, \
    GET /v1/functions/{name}, GET /v1/functions/{name}/log, \
    GET /v1/origins/{name}/breaker, PUT /v1/origins/{name}/breaker, POST /v1/outage, POST /v1/purges, \
    POST /v1/comparisons/{name}, POST /v1/rehearsals, GET /v1/series, GET /v1/query-policies, \
    POST /v1/sites/{name}/preview, GET /v1/sites/{name}/file, POST /v1/loss-checks, \
    POST /v1/reload, POST /v1/signatures, GET /v1/sites/{name}, GET /v1/status, GET /v1/store, GET /v1/stored, \
    GET /v1/purges, GET /v1/seeds, POST /v1/seeds, GET /v1/seeds/{id}, DELETE /v1/seeds/{id}, \
    PUT /v1/stored, POST /v1/sweeps, GET /v1/traffic, GET /v1/traffic/tail, GET /v1/trials/{name}, \
    PUT /v1/trials/{name}, DELETE /v1/trials/{name}, GET /v1/uncounted, POST /v1/upgrade";

const PEERS: &str = "/v1/edge/{id}/peers";

/// Every endpoint of a console.
const CONSOLE: &str = "\
    POST /v1/ask, POST /v1/cuts, DELETE /v1/cuts, GET /v1/lab, POST /v1/lab, GET /v1/lab/{id}, \
    DELETE /v1/lab/{id}, POST /v1/lab/{id}/steps, GET /v1/live, GET /v1/loads, POST /v1/loads, \
    GET /v1/loads/{id}, DELETE /v1/loads/{id}, GET /v1/nodes/{path}, POST /v1/nodes/{path}, \
    PUT /v1/nodes/{path}, GET /v1/openapi.json, GET /v1/origins, GET /v1/outage, GET /v1/stores, \
    GET /v1/explain, GET /v1/problems, GET /v1/series, GET /v1/events, GET /v1/purges, POST /v1/purges, \
    GET /v1/sites, GET /v1/sites/{name}, PUT /v1/sites/{name}, POST /v1/sites/{name}/check, \
    DELETE /v1/sites/{name}, POST /v1/sites/{name}/rollback, \
    POST /v1/sites/{name}/rollout, GET /v1/sites/{name}/state, GET /v1/sites/{name}/trial, \
    PUT /v1/sites/{name}/trial, DELETE /v1/sites/{name}/trial, GET /v1/traffic, GET /v1/traffic/tail";

/// A node and its document.
struct Node {
    bearer: String,
    url: String,
    document: Document,
}

impl Node {
    /// The node at `url`, accessed with this `Authorization`.
    async fn of(bearer: &str, url: &str, role: &str) -> Self {
        let document = Client::get(&format!("{url}/v1/openapi.json")).await.json();
        let printed = Process::run(&["api", role]).await;
        let printed: Value = serde_json::from_str(&printed.stdout).unwrap();
        assert_eq!(printed, document, "`meridian api {role}` prints another document");
        Self { bearer: bearer.to_owned(), url: url.to_owned(), document: Document(document) }
    }

    async fn ask(&self, method: Method, target: &str, body: &str) -> Reply {
        let headers = [("authorization", self.bearer.as_str())];
        let body = Bytes::copy_from_slice(body.as_bytes());
        Client::request(method, &format!("{}{target}", self.url), &headers, body).await
    }

    /// Every endpoint of the document.
    fn endpoints(&self) -> Vec<(String, String)> {
        let paths = self.document.0["paths"].as_object().unwrap().iter();
        let all = paths.flat_map(|(path, operations)| {
            let methods = operations.as_object().unwrap().keys();
            methods.map(|method| (method.to_uppercase(), path.clone()))
        });
        all.collect()
    }

    /// Requests `target` with an optional JSON `body`, and checks the answer against the document.
    async fn check(&self, method: Method, path: &str, target: &str, body: Option<Value>) -> Value {
        let word = method.as_str().to_lowercase();
        let text = body.as_ref().map(Value::to_string).unwrap_or_default();
        let reply = eventually(format!("{word} {target} is decided"), WAIT_TIMEOUT, async || {
            let reply = self.ask(method.clone(), target, &text).await;
            (!reply.is_undecided()).then_some(reply)
        })
        .await;
        assert!(reply.status.is_success(), "{target}: {}", reply.text());
        let status = reply.status.as_str();
        let operation = &self.document.0["paths"][path][&word];
        assert!(operation["responses"].get(status).is_some(), "{word} {path} answered {status}");
        if let Some(body) = body {
            let content = &operation["requestBody"]["content"]["application/json"];
            let breaches = self.document.breaches(&content["schema"], &body);
            assert_eq!(breaches, [""; 0], "the request {word} {target}: {body}");
        }
        let schema = self.document.answer(&word, path).unwrap();
        let answer = reply.json();
        let breaches = self.document.breaches(schema, &answer);
        assert_eq!(breaches, [""; 0], "{word} {target}: {answer:#}");
        answer
    }

    /// Checks all JSON resources that can be read; `values` completes their paths.
    async fn check_reads(&self, values: &[(&str, &str)]) {
        for (method, path) in self.endpoints() {
            // Only a cluster from `init` offers a backup of its identity, and only an edge gets peers.
            let is_offered = path != "/v1/cluster-backup" && path != PEERS;
            // An edge leaves these to its control plane.
            let is_at_replica = self.document.0["paths"].get("/v1/sweeps").is_some()
                && (path.starts_with("/v1/seeds") || path == "/v1/purges");
            if method != "GET"
                || !is_offered
                || is_at_replica
                || self.document.answer("get", &path).is_none()
            {
                continue;
            }
            let value = values.iter().find(|(known, _)| *known == path);
            let target = value.map_or(path.as_str(), |(_, target)| target);
            self.check(Method::GET, &path, target, None).await;
        }
    }

    /// Checks that the document and the node have the same endpoints, including those in `want`.
    async fn check_routes(&self, want: &str) {
        let endpoints = self.endpoints();
        let mut listed: Vec<_> =
            endpoints.iter().map(|(method, path)| format!("{method} {path}")).collect();
        let mut want: Vec<_> = want.split(", ").map(str::to_owned).collect();
        listed.sort_unstable();
        want.sort_unstable();
        assert_eq!(listed, want);
        for (_, path) in &endpoints {
            let target = path.replace(['{', '}'], "");
            let refused = self.ask(Method::PATCH, &target, "").await;
            assert_eq!(refused.status, 405, "{target}: {}", refused.text());
            let offered = refused.header("allow").unwrap().split(", ").filter(|one| *one != "HEAD");
            let mut offered: Vec<_> = offered.collect();
            offered.sort_unstable();
            let methods = endpoints.iter().filter(|(_, other)| other == path);
            assert_eq!(offered, methods.map(|(method, _)| method).collect::<Vec<_>>(), "{path}");
        }
        let missing = self.ask(Method::GET, "/v1/nothing", "").await;
        assert_eq!(missing.status, 404);
        let breaches = self.document.breaches(self.document.problem(), &missing.json());
        assert_eq!(breaches, [""; 0], "{}", missing.text());
    }
}

#[tokio::test]
async fn edges_consoles_and_replicas_match_their_documents() {
    let cluster = Cluster::start(&["--regions", "fra,nrt", "--replicas", "3"]).await;
    check_edge(&cluster).await;
    check_console(&cluster).await;
    check_replica(&cluster).await;
}

async fn check_replica(cluster: &Cluster) {
    let control = Control::for_cluster(cluster);
    let replica = Node::of(control.bearer(), control.url(), "control").await;
    replica.check_routes(CONTROL).await;

    let purge = json!({"selectors": [{"tag": "a"}, {"all": true}], "soft": true});
    let purge = replica.check(Method::POST, "/v1/purges", "/v1/purges", Some(purge)).await;
    let seed = json!({"urls": ["/", {"url": "/style.css", "size": 7}], "regions": ["fra"]});
    let seed = replica.check(Method::POST, "/v1/seeds", "/v1/seeds", Some(seed)).await;
    let value = Some(json!({"value": {"b": [1, null]}}));
    replica.check(Method::PUT, "/v1/config/{key}", "/v1/config/notes/a", value).await;
    let site = Some(json!({"value": {"hosts": ["a.example"], "origins": ["origin-1"]}}));
    replica.check(Method::PUT, "/v1/config/{key}", "/v1/config/site/a", site).await;
    let order = Some(json!({"to": 1}));
    replica.check(Method::POST, "/v1/sites/{name}/rollback", "/v1/sites/a/rollback", order).await;
    let site = json!({"hosts": ["a.example"], "origins": ["origin-1"], "stale_max": "1d"});
    let order = Some(json!({"value": site, "stages": ["rest"]}));
    replica.check(Method::POST, "/v1/sites/{name}/rollout", "/v1/sites/a/rollout", order).await;
    let intent = "/v1/regions/{region}/intent";
    for state in ["drained", "active"] {
        let order = Some(json!({ "state": state }));
        replica.check(Method::PUT, intent, "/v1/regions/fra/intent", order).await;
    }

    replica.check(Method::POST, "/v1/reload", "/v1/reload", None).await;

    let (purge, seed) = (purge["id"].as_str().unwrap(), seed["id"].as_str().unwrap());
    let values = [
        ("/v1/config/{key}", "/v1/config/notes/a"),
        ("/v1/edges/{id}/explain", "/v1/edges/fra-1/explain?url=/"),
        ("/v1/purges/{id}", &format!("/v1/purges/{purge}")),
        ("/v1/seeds/{id}", &format!("/v1/seeds/{seed}")),
        ("/v1/sites/{name}/history", "/v1/sites/a/history"),
        ("/v1/sites/{name}/diff", "/v1/sites/a/diff"),
        ("/v1/sites/{name}/rollout", "/v1/sites/a/rollout"),
        ("/v1/steer", "/v1/steer?from=fra"),
    ];
    replica.check_reads(&values).await;

    let url = "http://127.0.0.1:1";
    let edge = json!({"name": "syd-1", "region": "syd", "city": "", "location": [-33.9, 151.2],
        "url": url, "admin": url, "peer_url": url, "region_cache": true});
    let registered = replica.check(Method::POST, "/v1/edges", "/v1/edges", Some(edge)).await;
    let bearer = format!("Bearer {}", registered["secret"].as_str().unwrap());
    Node { bearer, ..replica }.check(Method::GET, PEERS, "/v1/edge/syd-1/peers", None).await;
}

async fn check_edge(cluster: &Cluster) {
    let control = Control::for_cluster(cluster);
    let node = cluster.edge("fra");
    let edge = Node::of(control.bearer(), node.admin(), "edge").await;
    edge.check_routes(EDGE).await;
    assert_eq!(Client::get(&format!("{}/", node.url)).await.status, 200);
    assert_eq!(Client::get(&format!("{}/", node.url)).await.status, 200);

    let status = edge.check(Method::GET, "/v1/status", "/v1/status", None).await;
    assert_eq!((&status["name"], &status["requests"]["total"]), (&json!("fra-1"), &json!(2)));
    assert_eq!(status["requests"]["by_outcome"]["hit"], 1);
    assert_eq!(status["sites"][0]["requests"], status["requests"], "there is one site");
    let origin = status["origins"][0]["name"].as_str().unwrap();
    let breaker = format!("/v1/origins/{origin}/breaker");
    let order = Some(json!({"state": "auto"}));
    edge.check(Method::PUT, "/v1/origins/{name}/breaker", &breaker, order).await;
    edge.check(Method::POST, "/v1/outage", "/v1/outage", Some(json!({"urls": ["/", "/a"]}))).await;
    edge.check(Method::POST, "/v1/rehearsals", "/v1/rehearsals", Some(json!({"url": "/"}))).await;
    edge.check(Method::POST, "/v1/comparisons/{name}", "/v1/comparisons/default", None).await;
    edge.check(Method::POST, "/v1/sweeps", "/v1/sweeps", None).await;
    edge.check(Method::POST, "/v1/reload", "/v1/reload", None).await;
    let (trials, trial) = ("/v1/trials/{name}", "/v1/trials/default");
    let site = json!({"default": true, "origins": [origin]});
    let preview = "/v1/sites/default/preview";
    edge.check(Method::POST, "/v1/sites/{name}/preview", preview, Some(site.clone())).await;
    edge.check(Method::PUT, trials, trial, Some(json!({"id": "a", "site": site, "seconds": 600})))
        .await;
    let values = [
        (trials, trial),
        ("/v1/explain", "/v1/explain?url=/"),
        ("/v1/origins/{name}/breaker", &breaker),
        ("/v1/functions/{name}", "/v1/functions/default"),
        ("/v1/functions/{name}/log", "/v1/functions/default/log"),
        ("/v1/sites/{name}", "/v1/sites/default"),
        ("/v1/sites/{name}/file", "/v1/sites/default/file"),
    ];
    let purge = Some(json!({"purge": true}));
    edge.check(Method::POST, "/v1/loss-checks", "/v1/loss-checks", purge).await;
    edge.check_reads(&values).await;
    edge.check(Method::DELETE, trials, trial, None).await;

    // Negative control: a renamed field is detected.
    let schema = edge.document.answer("get", "/v1/status").unwrap();
    let mut renamed = status.clone();
    let store = renamed["store"].as_object_mut().unwrap();
    let bytes = store.remove("bytes").unwrap();
    store.insert("size".to_owned(), bytes);
    let breaches = edge.document.breaches(schema, &renamed);
    assert_eq!(breaches, ["/store/bytes is missing", "/store/size is not in the schema"]);
}

async fn check_console(cluster: &Cluster) {
    let key = std::fs::read_to_string(cluster.dir().join("console-key")).unwrap();
    let (bearer, url) = (format!("Bearer {}", key.trim()), cluster.file().console.unwrap().url);
    let console = Node::of(&bearer, &url, "console").await;
    console.check_routes(CONSOLE).await;
    eventually("it knows the nodes", WAIT_TIMEOUT, async || {
        let stores = console.ask(Method::GET, "/v1/stores", "").await.json();
        stores["stores"]["fra-1"].is_number().then_some(())
    })
    .await;
    let question = json!({"from": "fra", "path": "/"});
    console.check(Method::POST, "/v1/ask", "/v1/ask", Some(question)).await;
    console.check(Method::GET, "/v1/outage", "/v1/outage", None).await;
    let cut = json!({"region": "nrt"});
    console.check(Method::POST, "/v1/cuts", "/v1/cuts", Some(cut)).await;
    console.check(Method::DELETE, "/v1/cuts", "/v1/cuts", None).await;
    let load = json!({"requests": 1});
    let load = console.check(Method::POST, "/v1/loads", "/v1/loads", Some(load)).await;
    let lab = json!({"experiment": "orders"});
    let lab = console.check(Method::POST, "/v1/lab", "/v1/lab", Some(lab)).await;
    let (load, lab) = (load["id"].as_str().unwrap(), lab["id"].as_str().unwrap());
    let (steps, step) = (format!("/v1/lab/{lab}/steps"), json!({"step": "keyed"}));
    console.check(Method::POST, "/v1/lab/{id}/steps", &steps, Some(step)).await;
    let values = [
        ("/v1/nodes/{path}", "/v1/nodes/control/v1/status"),
        ("/v1/sites/{name}", "/v1/sites/default"),
        ("/v1/explain", "/v1/explain?url=/"),
        ("/v1/sites/{name}/state", "/v1/sites/default/state"),
        ("/v1/sites/{name}/trial", "/v1/sites/default/trial?id=1"),
        ("/v1/lab/{id}", &format!("/v1/lab/{lab}")),
        ("/v1/loads/{id}", &format!("/v1/loads/{load}")),
    ];
    console.check_reads(&values).await;
}
