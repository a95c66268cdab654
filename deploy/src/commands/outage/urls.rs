//! The URLs of `--url`, `--sitemap` and `--trace`, with their weights.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use meridian_control_node::memory::find_process_limit;
use meridian_load::document::wrap_lines;
use meridian_origin_trace::budget::ObjectBudget;
use meridian_origin_trace::error::TraceError;
use meridian_origin_trace::path::key_to_path;
use meridian_origin_trace::reader::Reader;
use meridian_report::outage::{UrlList, WeightedUrl};
use meridian_report::url_input;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::print_notice;
use meridian_support::report_text::escape_text;
use meridian_support::url_list;

use crate::cli::outage::OutageArgs;

/// Max URLs in one report.
const MAX_CHECKED: usize = 100_000;

/// Max distinct URLs counted in a trace. A URL that first appears after that is unlikely to be
/// popular.
const MAX_COUNTED: usize = 1_000_000;

/// Reads the URLs that the arguments name; `None` if they name none.
pub(super) async fn read_urls(args: &OutageArgs) -> Result<Option<UrlList>, CommandError> {
    let mut list = if let Some(file) = &args.trace {
        read_trace(file).map_err(|error| CommandError::Usage(escape_text(&error_chain(&error))))?
    } else if let Some(source) = &args.sitemap {
        let pages = url_list::read_pages(source, args.ca.as_deref()).await?;
        weigh_equally(pages.into_iter().map(|page| page.url).collect())
    } else if args.urls.is_empty() {
        return Ok(None);
    } else {
        if args.urls.iter().any(|url| url_input::is_prefix(url)) {
            print_notice("--url names single URLs: * is not a wildcard here");
        }
        let urls: Result<_, _> = args.urls.iter().map(|url| url_input::parse_url(url)).collect();
        weigh_equally(urls.map_err(CommandError::Usage)?)
    };
    if list.urls.len() > MAX_CHECKED {
        print_notice(&format!("warning: checking only {MAX_CHECKED} of {} URLs", list.urls.len()));
        list.urls.truncate(MAX_CHECKED);
    }
    Ok(Some(list))
}

/// Removes duplicates, and gives each URL the weight 1. Keeps the order, because sitemaps tend to
/// begin with the main pages.
fn weigh_equally(mut urls: Vec<String>) -> UrlList {
    let mut seen = BTreeSet::new();
    urls.retain(|url| seen.insert(url.clone()));
    let urls = urls.into_iter().map(|url| WeightedUrl { url, requests: 1, misses: 0, errors: 0 });
    UrlList { requests: urls.len() as u64, urls: urls.collect() }
}

fn read_trace(file: &Path) -> Result<UrlList, TraceError> {
    let mut reader = Reader::open(file)?;
    let mut counts = BTreeMap::<String, u64>::new();
    let mut requests = 0;
    let mut budget = ObjectBudget::new(find_process_limit());
    while let Some(row) = reader.next_row()? {
        requests += 1;
        let url = row.format_url();
        if let Some(count) = counts.get_mut(&*url) {
            *count += 1;
        } else if counts.len() < MAX_COUNTED {
            budget.add_object(url.len()).map_err(|rule| reader.row_error(rule))?;
            counts.insert(url.into_owned(), 1);
        }
    }
    if requests == 0 {
        return Err(reader.no_requests_error());
    }
    print_notice(wrap_lines(&reader.summarize().describe(), "").trim_end());
    if !reader.has_several_hosts() {
        // The site may run under another name here.
        for (url, requests) in std::mem::take(&mut counts) {
            *counts.entry(key_to_path(&url).map_or(url, |path| path.to_string())).or_default() +=
                requests;
        }
    }
    reader.skipped().notes().iter().for_each(|note| print_notice(&escape_text(note)));
    let unrepeated = counts.iter().filter(|(url, count)| **count == 1 && url.contains('?')).count();
    if unrepeated > 0 {
        print_notice(&format!(
            "warning: {unrepeated} of {requests} requests have a query that occurs only once. They \
             count as served if they are cached, but new queries would fail"
        ));
    }
    let mut urls: Vec<WeightedUrl> = counts
        .into_iter()
        .map(|(url, requests)| WeightedUrl { url, requests, misses: 0, errors: 0 })
        .collect();
    urls.sort_by_key(|url| Reverse(url.requests));
    Ok(UrlList { urls, requests })
}
