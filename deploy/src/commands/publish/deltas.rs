//! Requests the changed assets of a release from each edge as a returning browser would. The edges
//! thus build their deltas before the first visitor arrives, and the reported sizes are the real
//! ones.
//!
//! The release is active by then, so nothing here fails the command.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH};
use http::{HeaderMap, HeaderValue, Method};
use meridian_config::edge::compression::Compression;
use meridian_config::hex;
use meridian_origin::manifest::{Entry, Manifest, encode_path};
use meridian_origin::versioned_name::split_at_hash;
use meridian_report::client::Client;
use meridian_support::output::print_notice;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout_at};

use crate::commands::publish::rollout::Rollout;

/// Max files to warm, largest first. Deltas of the others are built on demand.
const MAX_FILES: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The download size of one file for a browser that has the previous release.
#[derive(Debug, Serialize)]
pub(crate) struct Delta {
    path: String,
    /// The path of its previous version.
    from: String,
    pub(crate) bytes: u64,
    /// The size with ordinary compression instead of a delta.
    pub(crate) full_bytes: u64,
}

/// Two versions of a file.
#[derive(Debug, Clone)]
struct FilePair {
    old: String,
    old_sha256: String,
    new: String,
}

/// Makes all edges build the deltas from the release `previous`. Returns those of the edge that
/// built the most.
pub(crate) async fn warm_deltas(
    rollout: &Rollout<'_>,
    previous: Option<&str>,
    manifest: &Manifest,
) -> Option<Vec<Delta>> {
    let pairs =
        list_pairs(&rollout.origins.first()?.fetch_manifest(previous?).await.ok()?, manifest);
    if pairs.is_empty() {
        return None;
    }
    let deadline = rollout.deadline();
    let mut tasks = JoinSet::new();
    for edge in rollout.target.edges().await.ok()? {
        let Ok(mut client) = Client::for_site(&edge.url, None) else { continue };
        if let Some(host) = &rollout.args.host {
            client = client.with_host(host);
        }
        let pairs = pairs.clone();
        tasks.spawn(async move {
            let mut deltas = Vec::new();
            // Probe first, so that a hung edge costs one request timeout instead of one per file.
            let probe = pairs.first().map_or("/", |pair| &pair.new);
            if fetch_headers(&client, Method::HEAD, probe, &HeaderMap::new()).await.is_none() {
                print_notice(&format!(
                    "{}: could not fetch {probe}; its deltas are made on demand",
                    edge.name
                ));
                return deltas;
            }
            for pair in pairs {
                let Ok(delta) = timeout_at(deadline, warm_delta(&client, pair)).await else {
                    print_notice(&format!(
                        "{}: timeout; the remaining deltas are made on demand",
                        edge.name
                    ));
                    break;
                };
                deltas.extend(delta);
            }
            deltas
        });
    }
    tasks.join_all().await.into_iter().max_by_key(Vec::len)
}

fn list_pairs(before: &Manifest, after: &Manifest) -> Vec<FilePair> {
    let old: BTreeMap<_, _> = list_assets(before, after)
        .filter_map(|file| Some((split_at_hash(file.0)?, file)))
        .collect();
    let mut new: Vec<_> = list_assets(after, before).collect();
    new.sort_by_key(|(_, entry)| Reverse(entry.size));
    let pairs = new.into_iter().filter_map(|(new, _)| {
        let (old, entry) = old.get(&split_at_hash(new)?)?;
        Some(FilePair {
            old: encode_path(old),
            old_sha256: entry.sha256.clone(),
            new: encode_path(new),
        })
    });
    pairs.take(MAX_FILES).collect()
}

/// The versioned files of `manifest` that `other` lacks, within the sizes that edges compress by default.
fn list_assets<'m>(
    manifest: &'m Manifest,
    other: &Manifest,
) -> impl Iterator<Item = (&'m String, &'m Entry)> {
    let Compression { min_size, max_size, .. } = Compression::default();
    let sizes = min_size.get()..=max_size.get();
    manifest.files.iter().filter(move |(path, entry)| {
        entry.immutable && sizes.contains(&entry.size) && !other.files.contains_key(*path)
    })
}

async fn warm_delta(client: &Client, pair: FilePair) -> Option<Delta> {
    let mut plain = HeaderMap::new();
    plain.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip, br, zstd, dcz"));
    for path in [&pair.new, &pair.old] {
        fetch_headers(client, Method::GET, path, &plain).await?;
    }
    let hash = STANDARD.encode(hex::decode::<32>(&pair.old_sha256)?);
    let mut returning = plain.clone();
    returning.insert("available-dictionary", format!(":{hash}:").try_into().ok()?);
    returning.insert("dictionary-id", format!("\"{}\"", pair.old).try_into().ok()?);
    let delta = loop {
        let headers = fetch_headers(client, Method::HEAD, &pair.new, &returning).await?;
        if headers.get(CONTENT_ENCODING).is_some_and(|coding| coding == "dcz") {
            break headers;
        }
        headers.get("delta-status").filter(|status| *status == "pending")?;
        sleep(POLL_INTERVAL).await;
    };
    let full = fetch_headers(client, Method::HEAD, &pair.new, &plain).await?;
    let length = |headers: &HeaderMap| headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
    Some(Delta {
        path: pair.new,
        from: pair.old,
        bytes: length(&delta)?,
        full_bytes: length(&full)?,
    })
}

async fn fetch_headers(
    client: &Client,
    method: Method,
    path: &str,
    headers: &HeaderMap,
) -> Option<HeaderMap> {
    let (status, headers, _body) =
        client.exchange(method, path, headers, Bytes::new()).await.ok()?;
    status.is_success().then_some(headers)
}
