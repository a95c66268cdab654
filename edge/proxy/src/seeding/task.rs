//! Does what a seed asks of this edge for one URL.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, header};
use meridian_control_wire::seed::{Digest, SeedOutcome, SeedTask};

use crate::seeding::browser_variants::ACCEPT_PAGE;
use crate::seeding::outage_copy::seed_outage_copy;
use crate::seeding::prefetch::{Prefetched, Prefetcher, resolve_seed_url};
use crate::seeding::seed_headers::add_seed_headers;
use crate::state::Core;

pub async fn run_task(core: &Arc<Core>, task: &SeedTask) -> SeedOutcome {
    match seed_url(core, task).await {
        Ok(Prefetched { bytes, sha256, is_fetched }) => {
            SeedOutcome::Stored { fetched: is_fetched, bytes, sha256 }
        }
        Err(failed) => failed,
    }
}

async fn seed_url(core: &Arc<Core>, task: &SeedTask) -> Result<Prefetched, SeedOutcome> {
    let (target, headers, site) = resolve_seed_url(core, &task.url)?;
    let fetcher = Prefetcher {
        pin: task.pin_ms.map(|ms| core.mono() + Duration::from_millis(ms)),
        interval: Duration::from_micros(task.interval_micros.unwrap_or_default()),
        ..Prefetcher::new(core, &site, &target)
    };
    let cached = Prefetcher { refresh_before: task.refresh.then(|| core.mono()), ..fetcher };
    let with_own = add_seed_headers(&fetcher, headers.clone(), &task.url)?;
    let Some(limit) = task.for_outage_seconds.map(Duration::from_secs) else {
        return cache_response(&cached, with_own, task.url.sha256).await;
    };
    // Every client gets the copy, so it must not be a variant for the headers of the seed.
    let seeded = seed_outage_copy(&fetcher, headers, &task.url, limit).await?;
    if !seeded.has_ttl {
        return seeded.copy;
    }
    // Ignore that a file is too large for an outage copy: it still survives as a stale response.
    let result = cache_response(&cached, with_own, task.url.sha256).await;
    if seeded.is_too_large { result } else { seeded.copy }
}

/// Caches the response for clients, unless it is fresh and has the `expected` hash.
async fn cache_response(
    fetcher: &Prefetcher<'_>,
    mut headers: HeaderMap,
    expected: Option<Digest>,
) -> Result<Prefetched, SeedOutcome> {
    let core = fetcher.core;
    let first = fetcher.prefetch(&headers).await?;
    let again = Prefetcher { refresh_before: Some(core.mono()), ..*fetcher };
    let Some(expected) = expected else {
        // A response that a client has cached stays: it has the format that this client needs.
        if !first.is_fetched
            || headers.contains_key(header::ACCEPT)
            || !fetcher.hides_page(&headers)
        {
            return Ok(first);
        }
        headers.insert(header::ACCEPT, HeaderValue::from_static(ACCEPT_PAGE));
        return again.prefetch(&headers).await;
    };
    if first.is_fetched || first.sha256 == expected {
        return first.check_hash(Some(expected));
    }
    // Remove the cached slices first: those of an older version may have the current validators.
    let (_, key) = fetcher.prepare_request(&headers)?;
    for old in core.edge.store.variants(key.as_str()) {
        core.edge.store.remove_partial(&key, &old);
    }
    again.prefetch(&headers).await?.check_hash(Some(expected))
}
