//! Clients of every kind notice neither an upgrade nor a failed one.

use std::os::unix::fs::symlink;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use meridian_tests::binary::meridian_binary;
use meridian_tests::client::{Client, ClientError, get};
use meridian_tests::edge::{ClientProtocol, EdgeProcess};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Signal, send_signal};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause, timer};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{Service, install};

/// So many answers of each kind show that clients are served.
const SOME: usize = 9;

/// The protocol of each kind of client, and whether it keeps its connections.
const KINDS: [(ClientProtocol, bool); 5] = [
    (ClientProtocol::ClearText, true),
    (ClientProtocol::ClearText, false),
    (ClientProtocol::Tls, true),
    (ClientProtocol::Tls, false),
    (ClientProtocol::Http2, true),
];

/// Clients of one kind, one after the other.
struct Visitor {
    way: ClientProtocol,
    /// Whether it keeps its connections.
    keeps: bool,
    url: String,
    answers: AtomicUsize,
    errors: Mutex<Vec<String>>,
}

/// What the origin has: small and large pages for the store, and one that is fetched each time.
fn pages() -> [(&'static str, Vec<u8>); 3] {
    [
        ("/small", b"small".to_vec()),
        ("/large", vec![b'l'; 1 << 20]),
        ("/slow", b"slow and whole".to_vec()),
    ]
}

async fn origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    for (path, body) in pages() {
        let script = ok(body);
        origin.script(
            path,
            match path {
                "/slow" => {
                    script.header("cache-control", "no-store").with_delay(Duration::from_millis(20))
                }
                _ => script.header("cache-control", "max-age=600"),
            },
        );
    }
    origin
}

async fn edge(origin: &ScriptedOrigin) -> EdgeProcess {
    EdgeProcess::with_tls(origin, &[&["127.0.0.1"]], |edge| {
        edge.cores = Some(2.try_into().unwrap());
        edge.accept.drain_timeout = timer(10_000); // a busy machine answers late
        edge.disk = Some(toml::from_str("folder = \"disk\"\nkeep_free = \"0B\"").unwrap());
    })
    .await
}

/// Whether the client knew before its request that the connection has ended. Then it uses another one.
fn was_not_sent(error: &ClientError) -> bool {
    let error = error.downcast_ref::<hyper::Error>();
    error.is_some_and(|error| error.is_canceled() || error.is_closed())
}

impl Visitor {
    async fn connect(&self) -> Result<Client, ClientError> {
        match self.way {
            ClientProtocol::ClearText | ClientProtocol::Tls => Client::http1(&self.url).await,
            ClientProtocol::Http2 => Client::http2(&self.url).await,
        }
    }

    /// Asks for one page. Returns the connection if it can be used again.
    async fn ask(
        &self,
        open: Option<Client>,
        path: &str,
        want: &[u8],
    ) -> Result<Option<Client>, ClientError> {
        let was_open = open.is_some();
        let mut client = match open {
            Some(client) => client,
            None => self.connect().await?,
        };
        let reply = match client.send(get(path)).await {
            Err(error) if was_open && was_not_sent(&error) => return Ok(None),
            reply => reply?,
        };
        if reply.status != 200 || reply.body != want {
            return Err(format!("{} with {} bytes", reply.status, reply.body.len()).into());
        }
        self.answers.fetch_add(1, Ordering::Relaxed);
        let stays = self.keeps && reply.header("connection") != Some("close");
        Ok(stays.then_some(client))
    }

    async fn visit(self: Arc<Self>, stop: CancellationToken) {
        let (pages, mut open) = (pages(), None);
        for (path, want) in pages.iter().cycle() {
            if stop.is_cancelled() {
                return;
            }
            open = match self.ask(open, path, want).await {
                Ok(open) => open,
                Err(error) => {
                    self.errors.lock().unwrap().push(format!("{path}: {error:?}"));
                    pause(Duration::from_millis(10)).await;
                    None
                }
            };
        }
    }
}

/// Several kinds of clients of an edge at once.
struct Visitors {
    all: Vec<Arc<Visitor>>,
    visiting: JoinSet<()>,
    stop: CancellationToken,
}

impl Visitors {
    fn of(edge: &EdgeProcess, kinds: &[(ClientProtocol, bool)]) -> Self {
        let (mut visiting, stop) = (JoinSet::new(), CancellationToken::new());
        let visitor = |(way, keeps)| {
            let url =
                if way == ClientProtocol::ClearText { edge.url() } else { edge.https() }.to_owned();
            let (answers, errors) = (AtomicUsize::default(), Mutex::default());
            let visitor = Arc::new(Visitor { way, keeps, url, answers, errors });
            visiting.spawn(Arc::clone(&visitor).visit(stop.clone()));
            visitor
        };
        let all = kinds.iter().copied().map(visitor).collect();
        Self { all, visiting, stop }
    }

    /// Waits until all of them have got some more answers.
    async fn are_served(&self) {
        for visitor in &self.all {
            let before = visitor.answers.load(Ordering::Relaxed);
            let what = format!("{:?} has got some more answers", visitor.way);
            eventually(what, WAIT_TIMEOUT, async || {
                (visitor.answers.load(Ordering::Relaxed) >= before + SOME).then_some(())
            })
            .await;
        }
    }

    /// What went wrong.
    async fn end(mut self) -> Vec<String> {
        self.stop.cancel();
        while let Some(ended) = self.visiting.join_next().await {
            ended.unwrap();
        }
        let errors = |visitor: Arc<Visitor>| {
            let errors = std::mem::take(&mut *visitor.errors.lock().unwrap());
            let (way, keeps) = (visitor.way, visitor.keeps);
            errors.into_iter().map(move |error| format!("{way:?}, kept {keeps}: {error}"))
        };
        self.all.into_iter().flat_map(errors).collect()
    }
}

#[tokio::test]
async fn clients_do_not_notice_upgrades() {
    let origin = origin().await;
    let mut service = Service::of(edge(&origin).await);
    let visitors = Visitors::of(&service.edge, &KINDS);
    for _ in 0..choose_size(1, 3) {
        visitors.are_served().await;
        service.upgrade().await;
    }
    visitors.are_served().await;
    let errors = visitors.end().await;
    assert!(errors.is_empty(), "{errors:#?}\n{}", service.edge.process().stderr());
}

/// Such clients notice a restart, so they would notice an upgrade that is none.
#[tokio::test]
async fn clients_notice_restarts() {
    let origin = origin().await;
    let mut edge = edge(&origin).await;
    let visitors = Visitors::of(&edge, &[(ClientProtocol::ClearText, false)]);
    visitors.are_served().await;
    edge.restart(Signal::TERM).await;
    visitors.are_served().await;
    assert!(!visitors.end().await.is_empty());
}

#[tokio::test]
async fn the_old_process_goes_on_if_the_new_one_fails() {
    let origin = origin().await;
    let mut edge = edge(&origin).await;
    edge.process().signal(Signal::TERM);
    edge.process().wait().await;
    let program = edge.home().join("meridian");
    symlink(meridian_binary(), &program).unwrap();
    edge.start_again_as(&program, &[]).await;
    let mut service = Service::of(edge);
    let mut kept = Client::http1(service.edge.url()).await.unwrap();
    kept.get_path("/small").await;

    let file = service.edge.home().join("edge.toml");
    let config = std::fs::read_to_string(&file).unwrap();
    let failed = async |service: &mut Service, times: usize| {
        send_signal(service.pid, Signal::USR2);
        eventually("the old process goes on", WAIT_TIMEOUT, async || {
            let log = service.edge.process().stderr();
            (log.matches("not upgraded").count() == times).then_some(())
        })
        .await;
        assert!(service.edge.process().is_running());
    };
    std::fs::write(&file, "nonsense = true").unwrap();
    failed(&mut service, 1).await;
    std::fs::write(&file, config).unwrap();
    install(&program, "#!/bin/sh\nexit 3\n");
    failed(&mut service, 2).await;
    std::fs::remove_file(&program).unwrap();
    failed(&mut service, 3).await;
    let reply = kept.get_path("/small").await;
    assert_eq!((reply.status.as_u16(), reply.header("connection")), (200, None));
    assert_eq!(service.edge.get("/small").await.status, 200);

    symlink(meridian_binary(), &program).unwrap();
    service.upgrade().await;
    assert_eq!(service.edge.get("/small").await.status, 200);
}
