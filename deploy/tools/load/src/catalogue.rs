//! The objects that a run can request.
//!
//! There are three sources. A running origin lists its paths ([`list_origin`]); this is the
//! default. Objects with a given number and sizes can be written to a trace file ([`write_trace`]),
//! which an origin serves as `/o/1` to `/o/N`; the run then needs the same number and sizes.
//! Objects of other traces, such as logs, are written in the same way ([`write_trace_objects`]).

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufWriter};
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

use http::uri::PathAndQuery;
use meridian_control_node::memory::find_process_limit;
use meridian_origin_trace::budget::ObjectBudget;
use meridian_origin_trace::part::ObjectSize;
use meridian_origin_trace::path::key_to_path;
use meridian_origin_trace::reader::Reader;
use meridian_origin_trace::summary::Summary;
use serde::{Deserialize, Serialize};

use crate::client::fetch_admin;
use crate::endpoint::Endpoint;
use crate::error::LoadError;
use crate::options::ListedObject;
use crate::sizes::SizeDistribution;
use crate::ttls::TtlDistribution;

/// Max size of one page of an origin's path list.
const MAX_PAGE_SIZE: usize = 16 << 20;

/// Max listed objects: a few hundred megabytes of memory.
const MAX_LISTED: usize = 2_000_000;

/// Timeout of a request to an admin listener.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes a trace file with `count` numbered objects and `private` paths (see [`crate::mix`]).
/// Without `ttls`, the origin chooses the TTLs.
pub fn write_trace(
    file: &Path,
    count: NonZeroU64,
    private: u64,
    sizes: &SizeDistribution,
    ttls: Option<&TtlDistribution>,
) -> Result<(), LoadError> {
    let row = |key, number| Object {
        key,
        size: sizes.size_for(number),
        lifetime: ttls.map(|ttls| ttls.ttl_for(number)),
    };
    let numbered = (1..=count.get()).map(|number| row(number.to_string(), number));
    let private = (1..=private).map(|number| row(format!("/private/{number}"), number));
    write_rows(file, numbered.chain(private))
}

/// Writes the objects of any trace, so that an origin can serve them, and returns their number
/// and what was read. Uses the largest known size of an object, or the average if there is none.
pub fn write_trace_objects(trace: &Path, file: &Path) -> Result<(u64, Summary), LoadError> {
    let mut reader = Reader::open(trace)?;
    let mut sizes: HashMap<String, ObjectSize> = HashMap::new();
    let mut budget = ObjectBudget::new(find_process_limit());
    while let Some(row) = reader.next_row()? {
        let url = row.format_url();
        if !sizes.contains_key(&*url) {
            budget.add_object(url.len()).map_err(|rule| reader.row_error(rule))?;
        }
        sizes.entry(url.into_owned()).or_default().merge(row.measure_object());
    }
    let known = sizes.values().filter_map(|size| size.estimate());
    let (count, sum) = known.fold((0_u64, 0_u64), |(count, sum), size| (count + 1, sum + size));
    let mean = sum.checked_div(count).unwrap_or(DEFAULT_SIZE);
    let row = |(key, size): (String, ObjectSize)| Object {
        key,
        size: size.estimate().unwrap_or(mean),
        lifetime: None,
    };
    let mut objects: Vec<Object> = sizes.into_iter().map(row).collect();
    objects.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    let written = objects.len() as u64;
    write_rows(file, objects.into_iter())?;
    Ok((written, reader.summarize()))
}

/// Object size for traces without sizes: the median size of a web object.
const DEFAULT_SIZE: u64 = 13 << 10;

/// A row of the trace file that an origin serves.
#[derive(Serialize)]
struct Object {
    key: String,
    size: u64,
    /// TTL in seconds.
    lifetime: Option<u64>,
}

fn write_rows(file: &Path, objects: impl Iterator<Item = Object>) -> Result<(), LoadError> {
    let to_error = |source| LoadError::File { verb: "write", file: file.into(), source };
    let write = || -> io::Result<()> {
        let mut out = csv::Writer::from_writer(BufWriter::new(File::create(file)?));
        for object in objects {
            out.serialize(object)?;
        }
        let out = out.into_inner().map_err(|error| error.into_error())?;
        out.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()
    };
    write().map_err(to_error)
}

/// A page of `GET /v1/paths`.
#[derive(Deserialize)]
struct Page {
    paths: Vec<Entry>,
    /// Start of the next page, if there is one.
    #[serde(default)]
    next: Option<String>,
}

#[derive(Deserialize)]
struct Entry {
    path: String,
    #[serde(default)]
    size: Option<u64>,
}

/// Reads the list of paths from the admin listener of an origin, up to two million.
pub async fn list_origin(origin: &Endpoint) -> Result<Vec<ListedObject>, LoadError> {
    let what = "the list of what the origin serves";
    let to_error = |reason: String| LoadError::Admin { what, url: origin.clone(), reason };
    let mut paths = Vec::new();
    let mut path = PathAndQuery::from_static("/v1/paths");
    loop {
        let body =
            fetch_admin(origin, &path, MAX_PAGE_SIZE, ADMIN_TIMEOUT).await.map_err(to_error)?;
        let page: Page =
            serde_json::from_slice(&body).map_err(|error| to_error(error.to_string()))?;
        let has_more = !page.paths.is_empty();
        for Entry { path, size } in page.paths {
            paths.push(ListedObject { path: key_to_path(&path).map_err(to_error)?, size });
        }
        let Some(next) = page.next.filter(|_| has_more && paths.len() < MAX_LISTED) else {
            paths.truncate(MAX_LISTED);
            return Ok(paths);
        };
        let after = format!("/v1/paths?after={next}");
        path = PathAndQuery::try_from(after).map_err(|error| to_error(error.to_string()))?;
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use meridian_origin_trace::reader::Reader;

    use super::{write_trace, write_trace_objects};
    use crate::sizes::SizeDistribution;

    #[test]
    fn written_traces_keep_their_sizes() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("objects.csv");
        let sizes: SizeDistribution = "lognormal:median=13KiB,p99=270KiB".parse().unwrap();
        let lifetimes = "30s=1,1h=3".parse().unwrap();
        write_trace(&file, NonZeroU64::new(100).unwrap(), 1, &sizes, Some(&lifetimes)).unwrap();

        let mut reader = Reader::open(&file).unwrap();
        for number in 1..=100 {
            let row = reader.next_row().unwrap().unwrap();
            assert_eq!(row.path.as_str(), format!("/o/{number}"));
            assert_eq!(row.size, Some(sizes.size_for(number)));
        }
        assert_eq!(reader.next_row().unwrap().unwrap().path, "/private/1");
        assert!(reader.next_row().unwrap().is_none());
    }

    #[test]
    fn objects_of_a_log_can_be_served() {
        let folder = tempfile::tempdir().unwrap();
        let (log, file) = (folder.path().join("access.log"), folder.path().join("objects.csv"));
        let lines =
            [("/b", "10"), ("/a,1", "30"), ("/b", "20"), ("/c", "-")].map(|(path, sent)| {
                format!("h - - [10/Oct/2000:13:55:36 -0700] \"GET {path} HTTP/1.1\" 200 {sent}\n")
            });
        std::fs::write(&log, lines.concat()).unwrap();
        assert_eq!(write_trace_objects(&log, &file).unwrap().0, 3);
        let text = std::fs::read_to_string(&file).unwrap();
        assert_eq!(text, "key,size,lifetime\n\"/a,1\",30,\n/b,20,\n/c,25,\n");
    }
}
