//! Replicas and front doors that know each other by certificates.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use meridian_config::identity::IdentityConfig;
use meridian_control_client::client::ApiClient;
use meridian_control_node::identity::Identity;
use meridian_control_node::sys;
use meridian_control_tls::authority::{Authority, Scope};
use meridian_control_tls::node_role::NodeRole;
use serde_json::json;
use tempfile::TempDir;

use crate::cluster::{Cluster, name};
use crate::harness::{
    DEADLINE, Door, EDGE, FakeEdge, PURGER, Replica, eventually, register, registration,
};

/// What replicas of these tests show each other.
const SECRET: &str = "what-only-replicas-know";

/// An authority, with files for the nodes that it knows.
struct Identities {
    authority: Authority,
    folder: TempDir,
}

impl Identities {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::new("ours", Scope::Everything, sys::wall()).unwrap();
        fs::write(folder.path().join("ca.pem"), &authority.certificate).unwrap();
        fs::write(folder.path().join("secret"), SECRET).unwrap();
        Self { authority, folder }
    }

    fn of(&self, name: &str, role: NodeRole, strict: bool) -> IdentityConfig {
        let hour = Duration::from_secs(3_600);
        let made = self.authority.issue(&[name, role.name()], hour, sys::wall()).unwrap();
        let path = |file: &str| self.folder.path().join(file);
        let own = IdentityConfig { own: path(name), authority: path("ca.pem"), strict };
        fs::write(own.certificate_file(), made.chain).unwrap();
        fs::write(own.key_file(), made.key).unwrap();
        fs::set_permissions(own.key_file(), Permissions::from_mode(0o600)).unwrap();
        own
    }

    /// Three replicas, of which some have a certificate.
    async fn cluster(&self, strict: bool, has_one: impl Fn(&str) -> bool) -> Cluster {
        Cluster::start_with(3, |config| {
            let name = config.name.as_str();
            config.identity = has_one(name).then(|| self.of(name, NodeRole::Control, strict));
            config.raft.secret = Some(self.folder.path().join("secret"));
        })
        .await
    }
}

/// Has a replica pass on a purge, with its token.
async fn purge_everywhere(cluster: &Cluster, tag: &str) {
    for n in 0..3 {
        let purged =
            async || cluster.purge(n, tag).try_send().await.filter(|answer| answer.status == 202);
        eventually("a replica accepts a purge", purged).await;
    }
}

#[tokio::test]
async fn secrets_are_readable_only_between_replicas_without_certificates() {
    let identities = Identities::new();
    for certified in [true, false] {
        let cluster = identities.cluster(certified, |_| certified).await;
        cluster.record();
        purge_everywhere(&cluster, "a").await;
        for secret in [PURGER, SECRET] {
            assert_eq!(cluster.has_carried(secret), !certified, "{secret}");
        }
        cluster.stop_all().await;
    }
}

#[tokio::test]
async fn a_cluster_gets_certificates_one_by_one() {
    let identities = Identities::new();
    let mut cluster = identities.cluster(false, |name| name == "control-1").await;
    for n in 1..3 {
        purge_everywhere(&cluster, &format!("before-{n}")).await;
        cluster.stop(n).await;
        cluster.change(n, |config| {
            config.identity = Some(identities.of(&name(n), NodeRole::Control, false));
        });
        cluster.resume(n);
        cluster.leader().await;
    }
    purge_everywhere(&cluster, "after").await;
    cluster.agree().await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_strict_replica_asks_only_nodes_for_certificates() {
    let identities = Identities::new();
    let own = identities.of("control-1", NodeRole::Control, true);
    let replica = Replica::start_with(|config| config.identity = Some(own)).await;
    assert_eq!(replica.get("/v1/edges").await.status, 200);
    assert_eq!(replica.purge("/v1/purges", json!({ "tag": "a" })).send().await.status, 202);
    let refused = register(replica.address, &registration("fra-1", "fra")).await;
    assert_eq!((refused.status, refused.code().as_str()), (403, "forbidden"), "{refused:?}");
    for (role, status) in [(NodeRole::Front, 403), (NodeRole::Edge, 201)] {
        let shown = identities.of("fra-1", role, true);
        let shown = Identity::read(Some(&shown), role).unwrap();
        let (address, deadline) = (replica.address.to_string(), sys::now() + DEADLINE);
        let client = ApiClient::with_identity(&address, &shown, NodeRole::Control);
        let request = http::Request::post("/v1/edges")
            .header("authorization", format!("Bearer {EDGE}"))
            .body(registration("fra-1", "fra").to_string().into())
            .unwrap();
        let answer = client.call(request, 1 << 16, deadline).await.unwrap();
        assert_eq!(answer.status(), status, "{role:?}: {answer:?}");
    }
    replica.stop().await;
}

#[tokio::test]
async fn only_front_doors_learn_hosts_with_local_certificates() {
    let identities = Identities::new();
    let own = identities.of("control-1", NodeRole::Control, true);
    let replica = Replica::start_with(|config| config.identity = Some(own)).await;
    let path = "/v1/tls/hosts";
    assert_eq!(replica.get(path).await.status, 403, "without a certificate");
    for (role, status) in [(NodeRole::Edge, 403), (NodeRole::Front, 200)] {
        let shown = identities.of("node-1", role, true);
        let shown = Identity::read(Some(&shown), role).unwrap();
        let (address, deadline) = (replica.address.to_string(), sys::now() + DEADLINE);
        let client = ApiClient::with_identity(&address, &shown, NodeRole::Control);
        let request = http::Request::get(path).body(bytes::Bytes::new()).unwrap();
        let answer = client.call(request, 1 << 16, deadline).await.unwrap();
        assert_eq!(answer.status(), status, "{role:?}: {answer:?}");
    }
    replica.stop().await;
}

#[tokio::test]
async fn a_front_door_follows_only_control_replicas() {
    let identities = Identities::new();
    let own = identities.of("control-1", NodeRole::Control, false);
    let replica = Replica::start_with(|config| config.identity = Some(own)).await;
    let edge = FakeEdge::start(replica.address, "fra-1", "fra").await;
    let own = identities.of("front-1", NodeRole::Front, true);
    let door = Door::start(&[("control-1", replica.address)], |config| {
        config.identity = Some(own);
    })
    .await;
    door.until_sends("fra", &edge.url).await;
    door.stop().await;
    replica.stop().await;
}
