//! Verifies a release on every edge: fetches changed pages and their assets.

use std::collections::BTreeSet;

use meridian_config::hex;
use meridian_origin::manifest::{Manifest, encode_path};
use meridian_origin_release::list_dependencies;
use meridian_report::client::Client;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::target::{EdgeAddress, Target};
use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::task::JoinSet;

const MAX_PAGES: usize = 50;
const MAX_ASSETS: usize = 500;
/// Max size of a file to verify. Larger ones are skipped, as they exceed the response limit of
/// `Client`.
const MAX_FILE_SIZE: u64 = 16 << 20;

/// The result of the comparison.
#[derive(Debug, Default, Serialize)]
pub(crate) struct VerifyResult {
    pub(crate) edges: Vec<String>,
    /// Number of files fetched from each edge.
    pub(crate) files: usize,
    /// A description of each wrong response.
    pub(crate) wrong: Vec<String>,
}

/// Fetches from every edge the entry page, the pages among `changed`, and their assets.
pub(crate) async fn verify_release(
    target: &Target,
    host: Option<&str>,
    manifest: &Manifest,
    changed: &[String],
) -> Result<VerifyResult, CommandError> {
    let entry = ["/index.html".to_owned()];
    let is_page = |path: &&String| path.ends_with(".html") && manifest.files.contains_key(*path);
    let pages: BTreeSet<&String> =
        entry.iter().chain(changed).filter(is_page).take(MAX_PAGES).collect();
    let edges = target.edges().await?;
    let mut tasks = JoinSet::new();
    for edge in &edges {
        let client = Client::for_site(&edge.url, None)?; // the public listener, not the admin API
        let client = match host {
            Some(host) => client.with_host(host),
            None => client,
        };
        let edge = edge.clone();
        let manifest = manifest.clone();
        let pages: Vec<String> = pages.iter().map(|page| (*page).clone()).collect();
        tasks.spawn(async move { verify_edge(&client, &edge, &manifest, pages).await });
    }
    let edges = edges.into_iter().map(|edge| edge.name.to_string()).collect();
    let mut verified = VerifyResult { edges, ..VerifyResult::default() };
    for (files, wrong) in tasks.join_all().await {
        verified.files = verified.files.max(files);
        verified.wrong.extend(wrong);
    }
    Ok(verified)
}

/// Fetches `pages` and, recursively, the files that they refer to. Returns the number of files and
/// the mismatches.
async fn verify_edge(
    client: &Client,
    edge: &EdgeAddress,
    manifest: &Manifest,
    pages: Vec<String>,
) -> (usize, Vec<String>) {
    let mut queue = pages;
    let mut seen = BTreeSet::new();
    let mut wrong = Vec::new();
    while let Some(path) = queue.pop() {
        let Some(entry) = manifest.files.get(&path).filter(|entry| entry.size <= MAX_FILE_SIZE)
        else {
            continue;
        };
        if seen.len() >= MAX_PAGES + MAX_ASSETS || !seen.insert(path.clone()) {
            continue;
        }
        let difference = match client.get_bytes(&encode_path(&path)).await {
            Err(error) => Some(error_chain(&error)),
            Ok(bytes) => {
                let digest = hex::encode(&Sha256::digest(&bytes));
                if let Ok(text) = str::from_utf8(&bytes) {
                    queue.extend(list_dependencies(&path, text));
                }
                (digest != entry.sha256).then(|| "has different content".to_owned())
            }
        };
        wrong.extend(difference.map(|difference| format!("{} {path}: {difference}", edge.name)));
    }
    (seen.len(), wrong)
}
