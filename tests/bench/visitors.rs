//! Clients that request pages until they are stopped, and record failures and waiting times.

use std::fmt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use meridian_tests::client::{Client, ClientError};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// What the visitor with some number requests in some round.
pub(crate) type Choose = fn(usize, usize) -> (Request<Bytes>, usize);

/// Running visitors.
pub(crate) struct Visitors {
    tasks: JoinSet<Tally>,
    stop: CancellationToken,
}

#[derive(Default)]
pub(crate) struct Tally {
    requests: usize,
    failures: Vec<String>,
    longest: Duration,
}

impl Visitors {
    /// `choose` returns a request and the length of the body that it must get.
    pub(crate) fn start(url: &str, numbers: std::ops::Range<usize>, choose: Choose) -> Self {
        let stop = CancellationToken::new();
        let tasks = numbers.map(|number| visit(url.to_owned(), number, choose, stop.clone()));
        Self { tasks: tasks.collect(), stop }
    }

    /// Waits for the requests in progress.
    pub(crate) async fn finish(self) -> Tally {
        self.stop.cancel();
        let mut sum = Tally::default();
        for tally in self.tasks.join_all().await {
            sum.requests += tally.requests;
            sum.failures.extend(tally.failures);
            sum.longest = sum.longest.max(tally.longest);
        }
        sum
    }
}

async fn visit(url: String, number: usize, choose: Choose, stop: CancellationToken) -> Tally {
    let (mut tally, mut kept) = (Tally::default(), None);
    while !stop.is_cancelled() {
        let ((request, length), begun) = (choose(number, tally.requests), Instant::now());
        let exchange = async {
            let mut client = match kept.take() {
                Some(client) => client,
                None => Client::http1(&url).await?,
            };
            let reply = client.send(request).await?;
            kept = (reply.header("connection") != Some("close")).then_some(client);
            Ok::<_, ClientError>((reply.status.as_u16(), reply.body.len()))
        };
        match exchange.await {
            Ok(got) if got == (200, length) => {}
            other => tally.failures.push(format!("{other:?}")),
        }
        tally.requests += 1;
        tally.longest = tally.longest.max(begun.elapsed());
    }
    tally
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { requests, failures, longest } = self;
        write!(f, "{requests} GETs, {} failed, the longest took {longest:.2?}", failures.len())?;
        failures.first().map_or(Ok(()), |first| write!(f, "; first failure: {first}"))
    }
}
