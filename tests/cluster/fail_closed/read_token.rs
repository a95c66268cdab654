//! `require_read_token`: reads need a token, and nodes, commands and the console keep working.

use std::fs;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::process::Process;
use meridian_tests::tokens::ANONYMOUS;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::fail_closed::{edit_node, reconfigure, restart_front};

const READER: &str = "reader-0123456789abcdef";
const PURGER: &str = "purger-0123456789abcdef";

/// A cluster whose nodes require read tokens, and the admin URL of its front door.
async fn start(replicas: &str, has_certificates: bool) -> (Cluster, String) {
    let mut cluster = Cluster::start(&["--regions", "fra", "--replicas", replicas]).await;
    let files = [("read", READER), ("purge", PURGER)].map(|(scope, secret)| {
        let file = cluster.home().join(scope);
        fs::write(&file, secret).unwrap();
        (scope, file.to_str().unwrap().to_owned())
    });
    // Edges never get the operator's token, so commands and the console need this one.
    fs::write(cluster.dir().join("read-token"), READER).unwrap();
    let require = |node: &mut toml::Table| {
        node.insert("require_read_token".to_owned(), true.into());
        for (scope, file) in &files {
            let token = json!({"name": scope, "scopes": [scope], "file": file});
            node["token"].as_array_mut().unwrap().push(toml::Value::try_from(token).unwrap());
        }
        if !has_certificates {
            node.remove("identity");
        }
    };
    reconfigure(&mut cluster, require).await;
    edit_node(&cluster, "front", |front| {
        require(front);
        if !has_certificates {
            front.insert("token_file".to_owned(), files[0].1.clone().into());
        }
    });
    let front = restart_front(&cluster).await;
    (cluster, front)
}

async fn status_with(url: &str, token: &str) -> u16 {
    Client::get_with(url, &[("authorization", &format!("Bearer {token}"))]).await.status.as_u16()
}

/// Asserts for each GET of a node's OpenAPI document that it needs a token, except for health checks.
async fn assert_reads_need_a_token(node: &str) {
    let bearer = format!("Bearer {READER}");
    let document = format!("{node}/v1/openapi.json");
    let document = Client::get_with(&document, &[("authorization", &bearer)]).await.json();
    let paths = document["paths"].as_object().unwrap();
    let reads: Vec<_> = paths.iter().filter(|(_, methods)| methods.get("get").is_some()).collect();
    assert!(reads.len() > 10, "{document}");
    for (path, _) in reads {
        let status =
            Client::get_with(&format!("{node}{}", path.replace(['{', '}'], "")), &[ANONYMOUS])
                .await
                .status;
        match path.as_str() {
            "/healthz" | "/readyz" | "/v1/ca" => assert_ne!(status, 401, "{path}"),
            "/v1/tls" => assert_ne!(status, 200, "{path}"), // not offered without ACME
            _ => assert_eq!(status, 401, "{path}"),
        }
    }
    for path in ["/v1/status", "/metrics"] {
        assert_eq!(status_with(&format!("{node}{path}"), READER).await, 200, "{path}");
        assert_eq!(status_with(&format!("{node}{path}"), PURGER).await, 403, "{path}");
    }
}

#[tokio::test]
async fn reads_need_a_token_and_commands_and_the_console_send_one() {
    let (cluster, front) = start("1", true).await;
    let (control, edge) = (cluster.file().controls[0].url.clone(), cluster.edge("fra"));
    assert_reads_need_a_token(&control).await;
    assert_reads_need_a_token(edge.admin()).await;
    assert_eq!(Client::get(&format!("{front}/metrics")).await.status, 401);
    assert_eq!(status_with(&format!("{front}/metrics"), READER).await, 200);
    assert_eq!(status_with(&format!("{control}/v1/edges/fra-1/explain?url=/"), READER).await, 200);
    assert_eq!(Client::get(&cluster.file().site).await.status, 200);

    let status = cluster.run_ok(&["status", "--json"]).await;
    let variables = [("MERIDIAN_READ_TOKEN", READER)];
    let remote = Process::run_with(&variables, &["status", "--json", "--control", &control]).await;
    for status in [status, remote.stdout] {
        let status: Value = serde_json::from_str(&status).unwrap();
        let has =
            |key: &str| status["nodes"].as_array().unwrap().iter().any(|n| n[key].is_object());
        assert!(has("traffic") && has("replica"), "{status}");
    }
    cluster.run_ok(&["status", "--pacelc"]).await;
    cluster.run_ok(&["explain", "/"]).await;
    let purge = [
        "purge",
        "--all",
        "--json",
        "--wait",
        "effective",
        "--timeout",
        "30s",
        "--control",
        &control,
    ];
    let purged = Process::run_with(&[("MERIDIAN_TOKEN", PURGER)], &purge).await;
    assert!(purged.status.success() && purged.stdout.contains("fra-1"), "{purged:?}");

    let console = cluster.file().console.unwrap().url;
    let key = fs::read_to_string(cluster.dir().join("console-key")).unwrap();
    for path in
        ["/v1/nodes/control/v1/edges", "/v1/nodes/fra-1/v1/status", "/v1/origins", "/v1/stores"]
    {
        eventually(format!("the console shows {path}"), WAIT_TIMEOUT, async || {
            let bearer = format!("Bearer {}", key.trim());
            let reply =
                Client::get_with(&format!("{console}{path}"), &[("authorization", &bearer)]).await;
            (reply.status == 200 && reply.text().contains("fra-1")).then_some(())
        })
        .await;
    }
    assert_eq!(
        Client::get_with(&format!("{console}/v1/nodes/control/v1/edges"), &[ANONYMOUS])
            .await
            .status,
        401
    );
}

#[tokio::test]
async fn nodes_without_certificates_read_with_their_secrets() {
    let (cluster, _front) = start("3", false).await;
    let bearer = format!("Bearer {READER}");
    for replica in cluster.file().controls {
        let url = format!("{}/v1/edges", replica.url);
        assert_eq!(Client::get_with(&url, &[ANONYMOUS]).await.status, 401);
        for level in ["linearizable", "local"] {
            eventually("the replica has the observations of all", WAIT_TIMEOUT, async || {
                let headers = [("authorization", bearer.as_str()), ("consistency", level)];
                let edges = Client::get_with(&url, &headers).await.json();
                (edges["observers"]["heard"] == 3).then_some(())
            })
            .await;
        }
    }
}
