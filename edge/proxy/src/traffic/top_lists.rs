//! The heaviest URLs and clients, in fixed memory.
//!
//! Each list is a set of small Space-Saving tables (Metwally, Agrawal and El Abbadi, 2005): a new
//! name replaces the lightest row of its bucket and inherits its value as an error bound.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::OnceLock;

use foldhash::quality::RandomState;
use meridian_control_wire::traffic::{TopList, TopRow};
use parking_lot::Mutex;

const WAYS: usize = 8;
/// The default of [`TopLists::max_name`].
const MAX_NAME: usize = 512;

#[derive(Debug)]
pub struct TopLists<Note = PathNote> {
    /// In the order of [`TopList::ALL`], allocated on first use.
    lists: [OnceLock<Buckets<Note>>; TopList::ALL.len()],
    bucket_count: usize,
    /// Longer names are truncated.
    pub(super) max_name: usize,
    hasher: RandomState,
}

type Buckets<Note> = Box<[Mutex<Bucket<Note>>]>;
type Bucket<Note> = [Row<Note>; WAYS];

#[derive(Debug, Default)]
struct Row<Note> {
    hash: u64,
    value: u64,
    error: u64,
    /// The site, a space, and the name.
    text: Vec<u8>,
    note: Note,
}

/// What outage reports need to know of a row of [`TopList::Requests`].
#[derive(Debug, Clone, Copy, Default)]
pub struct PathNote {
    /// The scheme and port of the latest request.
    pub is_https: bool,
    pub port: Option<u16>,
    /// Whether the path has ever been an HTML page; `None` if no response has shown that.
    pub is_html: Option<bool>,
}

impl<Note: Copy + Default> TopLists<Note> {
    pub(crate) fn new(rows: u32) -> Self {
        let bucket_count = (rows as usize).div_ceil(WAYS).max(1);
        let hasher = RandomState::default();
        Self { lists: Default::default(), bucket_count, max_name: MAX_NAME, hasher }
    }

    pub(crate) fn add_client(&self, site: &str, client: IpAddr, requests: u64) {
        let address = match client {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        self.add(site, [&address.octets(), b""], &[(TopList::Clients, requests)]);
    }

    /// Adds to the rows of one name, which is given in parts.
    pub(crate) fn add<const N: usize>(
        &self,
        site: &str,
        name: [&[u8]; N],
        amounts: &[(TopList, u64)],
    ) {
        let (hash, index) = self.locate_row(site, name);
        for (list, amount) in amounts.iter().filter(|(_, amount)| *amount > 0) {
            let allocate = || (0..self.bucket_count).map(|_| Mutex::default()).collect();
            let buckets = self.lists.get(*list as usize).map(|list| list.get_or_init(allocate));
            let Some(mut bucket) = buckets.and_then(|all| all.get(index)).map(Mutex::lock) else {
                continue;
            };
            if let Some(row) = bucket.iter_mut().find(|row| row.hash == hash) {
                row.value += amount;
            } else if let Some(row) = bucket.iter_mut().min_by_key(|row| row.value) {
                (row.hash, row.error, row.value) = (hash, row.value, row.value + amount);
                row.note = Note::default();
                row.text.clear();
                let length = site.len() + 1 + name.iter().map(|part| part.len()).sum::<usize>();
                row.text.reserve(length.min(self.max_name));
                row.text.extend_from_slice(site.as_bytes());
                row.text.push(b' ');
                for part in name {
                    let remaining = self.max_name.saturating_sub(row.text.len());
                    row.text.extend_from_slice(part.get(..remaining).unwrap_or(part));
                }
            }
        }
    }

    /// The hash of a name, and the index of its bucket.
    fn locate_row<const N: usize>(&self, site: &str, name: [&[u8]; N]) -> (u64, usize) {
        let hash = self.hasher.hash_one((site, name));
        (hash, usize::try_from(hash >> 32).unwrap_or_default() % self.bucket_count)
    }

    fn request_buckets(&self) -> &[Mutex<Bucket<Note>>] {
        let list = self.lists.get(TopList::Requests as usize).and_then(OnceLock::get);
        list.map_or(&[], |buckets| buckets)
    }

    /// Updates the note of a name that has just been added.
    pub(crate) fn update_note<const N: usize>(
        &self,
        site: &str,
        name: [&[u8]; N],
        update: impl FnOnce(Note) -> Note,
    ) {
        let (hash, index) = self.locate_row(site, name);
        if let Some(bucket) = self.request_buckets().get(index)
            && let Some(row) = bucket.lock().iter_mut().find(|row| row.hash == hash)
        {
            row.note = update(row.note);
        }
    }

    pub(crate) fn find_note<const N: usize>(&self, site: &str, name: [&[u8]; N]) -> Option<Note> {
        let (hash, index) = self.locate_row(site, name);
        let bucket = self.request_buckets().get(index)?.lock();
        bucket.iter().find(|row| row.hash == hash).map(|row| row.note)
    }

    /// All notes, by the site, a space, and the name of their row.
    pub fn read_notes(&self) -> HashMap<String, Note> {
        let mut notes = HashMap::new();
        for bucket in self.request_buckets() {
            for row in bucket.lock().iter().filter(|row| row.value > 0) {
                notes.insert(String::from_utf8_lossy(&row.text).into_owned(), row.note);
            }
        }
        notes
    }

    /// The first `count` rows of each list, for one site or for all.
    pub fn read(&self, site: Option<&str>, count: usize) -> BTreeMap<TopList, Vec<TopRow>> {
        self.read_sites(&|name| site.is_none_or(|site| site == name), count)
    }

    /// The first `count` rows of each list, for the sites that are wanted.
    pub fn read_sites(
        &self,
        is_wanted: &dyn Fn(&str) -> bool,
        count: usize,
    ) -> BTreeMap<TopList, Vec<TopRow>> {
        let lists = TopList::ALL.into_iter().zip(&self.lists).map(|(list, buckets)| {
            let buckets = buckets.get().map_or(&[][..], |buckets| buckets);
            (list, read_list(list, buckets, is_wanted, count))
        });
        lists.collect()
    }
}

/// Formats a row's name. Client addresses are stored as the 16 bytes of an IPv6 address, because
/// formatting one costs more than the rest of a sample.
fn format_name(list: TopList, name: &[u8]) -> String {
    match <[u8; 16]>::try_from(name) {
        Ok(address) if list == TopList::Clients => IpAddr::from(address).to_canonical().to_string(),
        _ => String::from_utf8_lossy(name).into_owned(),
    }
}

fn read_list<Note>(
    list: TopList,
    buckets: &[Mutex<Bucket<Note>>],
    is_wanted: &dyn Fn(&str) -> bool,
    count: usize,
) -> Vec<TopRow> {
    let mut sums = BTreeMap::<String, (u64, u64)>::new();
    for bucket in buckets {
        for row in bucket.lock().iter().filter(|row| row.value > 0) {
            let mut parts = row.text.splitn(2, |byte| *byte == b' ');
            let row_site = parts.next();
            let name = parts.next().unwrap_or_default();
            if row_site.and_then(|site| str::from_utf8(site).ok()).is_some_and(is_wanted) {
                let sum = sums.entry(format_name(list, name)).or_default();
                *sum = (sum.0 + row.value, sum.1 + row.error);
            }
        }
    }
    let rows = sums.into_iter().map(|(name, (value, error))| TopRow { name, value, error });
    let mut rows: Vec<TopRow> = rows.collect();
    // Sort by the guaranteed lower bound: a name seen once may have inherited a large value.
    rows.sort_by_key(|row| std::cmp::Reverse(row.value - row.error));
    rows.truncate(count);
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heavy_url_survives_a_million_others_in_fixed_memory() {
        let lists = <TopLists>::new(1_024);
        let add = |path: &str| lists.add("a", [b"host", path.as_bytes()], &[(TopList::Misses, 1)]);
        for index in 0..1_000_000 {
            add(&format!("/{index}"));
            if index % 50 == 0 {
                add("/heavy");
            }
        }
        let rows = &lists.read(Some("a"), usize::MAX)[&TopList::Misses];
        assert_eq!((rows.len(), rows[0].name.as_str()), (1_024, "host/heavy"));
        assert!((rows[0].value - rows[0].error..=rows[0].value).contains(&20_000), "{:?}", rows[0]);
    }

    #[test]
    fn sites_are_separate_and_add_up() {
        let lists = <TopLists>::new(8);
        lists.add_client("a", [10, 0, 0, 32].into(), 2);
        lists.add_client("b", [10, 0, 0, 32].into(), 3);
        assert_eq!(lists.read(None, 5)[&TopList::Clients][0].name, "10.0.0.32");
        let read = |site| lists.read(site, 5)[&TopList::Clients][0].value;
        assert_eq!([read(Some("a")), read(Some("b")), read(None)], [2, 3, 5]);
    }
}
