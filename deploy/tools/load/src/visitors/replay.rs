//! Repeats a recorded visit, page by page.
//!
//! The recording has each hop of a redirect, and lacks what the browser took from its cache. So
//! every request is sent, and none is added.

use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use tokio::time::Instant;

use crate::crawl::References;
use crate::recorded::RecordedVisit;
use crate::visitors::visit::{MAX_CONNECTIONS, Visit};

pub(super) async fn replay_visit(visit: &Visit<'_>, recorded: &RecordedVisit) {
    let mut random = visit.start_visit();
    let mut pages = recorded.requests.chunk_by(|_, next| !next.is_page).peekable();
    // A redirect is a page without assets, and the visitor waits for the next one too.
    let mut redirected = Duration::ZERO;
    while let Some([first, rest @ ..]) = pages.next().filter(|_| !visit.is_over()) {
        let started = Instant::now();
        let status = visit.repeat_request(first).await;
        if rest.is_empty() && status.is_some_and(|status| status.is_redirection()) {
            redirected += started.elapsed();
            continue;
        }
        let requests = Vec::from_iter(rest.iter().map(|request| visit.repeat_request(request)));
        stream::iter(requests).buffer_unordered(MAX_CONNECTIONS).count().await;
        let elapsed = started.elapsed() + std::mem::take(&mut redirected);
        if status.is_some_and(|status| status.is_success()) {
            visit.record_page(elapsed, &References::default());
        }
        if pages.peek().is_some() {
            visit.pause(&mut random).await;
        }
    }
}
