//! Identities of nodes: the files of both sides, and what each side accepts.

#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Empty;
use meridian_config::identity::IdentityConfig;
use meridian_control_node::identity::{Identity, NodeAuthError};
use meridian_control_node::stream::{Handshake, Stream};
use meridian_control_node::sys;
use meridian_control_tls::authority::{Authority, Scope};
use meridian_control_tls::node_role::NodeRole;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::limits::Limits;
use meridian_edge_http::server::service::HttpService;
use meridian_edge_http::server::service_listener::{ListenerConfig, serve};
use tempfile::TempDir;
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Longer than any step takes on a busy machine.
const DEADLINE: Duration = Duration::from_secs(120);

const HOUR: Duration = Duration::from_secs(3_600);

/// Counts connections.
#[derive(Debug, Clone, Default)]
struct Service(Arc<AtomicUsize>);

impl HttpService for Service {
    type Body = Empty<Bytes>;

    async fn call(self, _: Request<ClientBody>, _: Arc<Connection>) -> Response<Empty<Bytes>> {
        Response::new(Empty::new())
    }

    fn count_accepted(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

struct Running {
    address: String,
    connections: Arc<AtomicUsize>,
    _serving: JoinSet<()>,
}

impl Running {
    async fn start(identity: &Identity) -> Self {
        let listener = sys::listen(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let limits = ListenerConfig {
            connections: 64,
            tls: identity.tls(),
            limits: Limits {
                head_size: 8 << 10,
                head_timeout: HOUR,
                idle_timeout: HOUR,
                send_timeout: HOUR,
                ..Limits::default()
            },
        };
        let service = Service::default();
        let connections = Arc::clone(&service.0);
        let mut serving = JoinSet::new();
        serving.spawn(serve(listener, limits, service, CancellationToken::new()));
        Self { address, connections, _serving: serving }
    }
}

/// The files of nodes, all in one folder.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Writes the files of a node, and the certificate of the authority.
    fn write(
        &self,
        authority: &Authority,
        name: &str,
        role: NodeRole,
        strict: bool,
    ) -> IdentityConfig {
        let path = |file: &str| self.0.path().join(file);
        let own = IdentityConfig { own: path(name), authority: path("ca.pem"), strict };
        let made = authority.issue(&[name, role.name()], HOUR, sys::wall()).unwrap();
        fs::write(&own.authority, &authority.certificate).unwrap();
        fs::write(own.key_file(), made.key).unwrap();
        fs::set_permissions(own.key_file(), Permissions::from_mode(0o600)).unwrap();
        fs::write(own.certificate_file(), made.chain).unwrap();
        own
    }

    fn identity(&self, from: &Authority, name: &str, role: NodeRole, strict: bool) -> Identity {
        Identity::read(Some(&self.write(from, name, role, strict)), role).unwrap()
    }
}

fn authority() -> Authority {
    Authority::new("ours", Scope::Everything, sys::wall()).unwrap()
}

async fn connect(own: &Identity, to: &Running, role: NodeRole) -> std::io::Result<Stream> {
    timeout(DEADLINE, own.connect(&to.address, role)).await.expect("no answer")
}

#[tokio::test]
async fn an_edge_does_not_pass_for_a_control_replica() {
    let (files, ours) = (Files::new(), authority());
    let client = files.identity(&ours, "iad-1", NodeRole::Edge, false);
    let edge = Running::start(&files.identity(&ours, "fra-1", NodeRole::Edge, false)).await;
    assert!(matches!(connect(&client, &edge, NodeRole::Edge).await, Ok(Stream::TlsClient(_))));
    let refused = connect(&client, &edge, NodeRole::Control).await;
    assert!(refused.is_err(), "{refused:?}");
}

#[tokio::test]
async fn only_strict_nodes_refuse_nodes_without_a_certificate() {
    let (files, ours) = (Files::new(), authority());
    let old = Running::start(&Identity::default()).await;
    let lenient = files.identity(&ours, "iad-1", NodeRole::Edge, false);
    for connections in [2, 3, 4] {
        let connected = connect(&lenient, &old, NodeRole::Control).await;
        assert!(matches!(connected, Ok(Stream::Plain(_))), "{connected:?}");
        // Only the first time, TLS is tried before.
        let counted = || old.connections.load(Ordering::Relaxed);
        let all = async {
            while counted() < connections {
                yield_now().await
            }
        };
        timeout(DEADLINE, all).await.expect("too few connections");
        assert_eq!(counted(), connections);
    }
    let strict = files.identity(&ours, "iad-1", NodeRole::Edge, true);
    let refused = connect(&strict, &old, NodeRole::Control).await;
    assert!(refused.is_err(), "{refused:?}");
}

#[tokio::test]
async fn nodes_without_a_certificate_reach_those_with_one() {
    let (files, ours) = (Files::new(), authority());
    let new = Running::start(&files.identity(&ours, "control-1", NodeRole::Control, false)).await;
    let connected = connect(&Identity::default(), &new, NodeRole::Control).await;
    assert!(matches!(connected, Ok(Stream::Plain(_))), "{connected:?}");
}

#[tokio::test]
async fn new_files_count_without_a_restart() {
    let (files, before, after) = (Files::new(), authority(), authority());
    let control = files.identity(&before, "control-1", NodeRole::Control, true);
    let running = Running::start(&control).await;
    let client = files.identity(&before, "fra-1", NodeRole::Edge, true);
    assert!(connect(&client, &running, NodeRole::Control).await.is_ok());
    // A client of the new authority, which the replica cannot know before it reads its files again.
    let client = files.identity(&after, "fra-1", NodeRole::Edge, true);
    files.write(&after, "control-1", NodeRole::Control, true);
    let renewed = async {
        while connect(&client, &running, NodeRole::Control).await.is_err() {
            yield_now().await;
        }
    };
    timeout(DEADLINE, renewed).await.expect("the old certificate stays");
}

#[test]
fn names_what_is_wrong_with_files() {
    let (files, ours) = (Files::new(), authority());
    let said =
        |config: &IdentityConfig, role| Identity::read(Some(config), role).unwrap_err().to_string();
    let edge = files.write(&ours, "fra-1", NodeRole::Edge, false);
    assert!(Identity::read(Some(&edge), NodeRole::Edge).is_ok());
    let other_role = said(&edge, NodeRole::Control);
    assert!(other_role.contains("not for a node with the role control"), "{other_role}");
    fs::set_permissions(edge.key_file(), Permissions::from_mode(0o644)).unwrap();
    let exposed = said(&edge, NodeRole::Edge);
    assert!(exposed.contains("fra-1.key: other accounts can read"), "{exposed}");
    fs::remove_file(edge.certificate_file()).unwrap();
    let missing = said(&edge, NodeRole::Edge);
    assert!(missing.contains("fra-1.pem: cannot be read"), "{missing}");
}

#[test]
fn admits_clients_without_a_certificate_unless_strict() {
    let (files, ours) = (Files::new(), authority());
    let names = |names: &[&str]| Handshake {
        peer_names: names.iter().map(|&name| name.to_owned()).collect(),
        ..Handshake::default()
    };
    let (edge, nameless) = (names(&["fra-1", "edge.meridian.internal"]), names(&[]));
    for strict in [false, true] {
        let own = files.identity(&ours, "control-1", NodeRole::Control, strict);
        assert_eq!(own.authorize(Some(&edge), &[NodeRole::Edge]), Ok(()));
        let other = own.authorize(Some(&edge), &[NodeRole::Control]);
        assert!(matches!(other, Err(NodeAuthError::WrongRole(_))), "{other:?}");
        for without in [None, Some(&nameless)] {
            let admitted = own.authorize(without, &[NodeRole::Edge]);
            assert_eq!(admitted.is_err(), strict, "{admitted:?}");
        }
        let far = "192.0.2.7".parse().unwrap();
        assert_eq!(own.accepts_tokens(None, far), !strict);
        assert!(own.accepts_tokens(None, "::1".parse().unwrap()));
        assert!(own.accepts_tokens(Some(&nameless), far));
    }
}
