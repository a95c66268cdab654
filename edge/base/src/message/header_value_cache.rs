//! Caches formatted header values that contain seconds, for each core.
//!
//! Most responses have two: `Age`, and the remaining lifetime in `Cache-Status`. Many stored
//! responses share the same few numbers.
//!
//! # Invariants
//! - A cached value equals a newly formatted one.

use std::cell::RefCell;
use std::fmt::Write as _;

use http::{HeaderValue, StatusCode};
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::date::{FIXDATE_LEN, format_unix_seconds};
use meridian_edge_semantics::decide::Fwd;

/// Number of cached values; a new one replaces the old one in its slot.
const SLOTS: usize = 256;

/// A direct-mapped cache of header values, keyed by the number that they contain.
struct ValueCache([Option<(i64, HeaderValue)>; SLOTS]);

impl ValueCache {
    const fn new() -> Self {
        Self([const { None }; SLOTS])
    }

    fn get_or_format(
        &mut self,
        number: i64,
        format: impl FnOnce() -> Option<HeaderValue>,
    ) -> Option<&HeaderValue> {
        let slot = usize::try_from(number.unsigned_abs()).unwrap_or_default() % SLOTS;
        let slot = self.0.get_mut(slot)?;
        if slot.as_ref().is_none_or(|(cached, _)| *cached != number) {
            *slot = Some((number, format()?));
        }
        slot.as_ref().map(|(_, value)| value)
    }
}

/// The formatted `Cache-Status` of an uncached response, with its inputs.
struct ForwardStatus {
    cache: Box<str>,
    fwd: Option<Fwd>,
    fwd_status: Option<StatusCode>,
    detail: Option<Box<str>>,
    value: HeaderValue,
}

impl ForwardStatus {
    fn to_status(&self) -> CacheStatus<'_> {
        let Self { cache, fwd, fwd_status, detail, .. } = self;
        let detail = detail.as_deref();
        CacheStatus { cache, fwd: *fwd, fwd_status: *fwd_status, detail, ..CacheStatus::default() }
    }
}

thread_local! {
    /// Formatted dates, by Unix time.
    static DATES: RefCell<[(u64, [u8; FIXDATE_LEN]); SLOTS]> =
        const { RefCell::new([(0, *b"Thu, 01 Jan 1970 00:00:00 GMT"); SLOTS]) };
    static AGES: RefCell<ValueCache> = const { RefCell::new(ValueCache::new()) };
    /// Values of `Cache-Status` for hits in memory and on disk, fetched responses and collapsed requests,
    /// with the name of the cache.
    static STATUSES: RefCell<(String, [ValueCache; 4])> =
        const { RefCell::new((String::new(), [const { ValueCache::new() }; 4])) };
    static FORWARDED: RefCell<[Option<ForwardStatus>; 16]> = const { RefCell::new([const { None }; 16]) };
}

/// Writes the HTTP date for a Unix time.
#[inline]
pub fn write_date(out: &mut Vec<u8>, seconds: u64) {
    DATES.with_borrow_mut(|dates| {
        let slot = usize::try_from(seconds).unwrap_or_default() % SLOTS;
        let (cached, text) = dates.get_mut(slot).expect("there are as many places as that");
        if *cached != seconds {
            (*cached, *text) = (seconds, format_unix_seconds(seconds));
        }
        out.extend_from_slice(text);
    });
}

/// The value of `Age` for `seconds`.
pub fn age(seconds: u64) -> HeaderValue {
    with_age(seconds, HeaderValue::clone)
}

/// Passes the value of `Age` by reference, which is cheaper than a clone.
pub fn with_age<T>(seconds: u64, read: impl FnOnce(&HeaderValue) -> T) -> T {
    let format = || HeaderValue::from(seconds);
    let number = i64::try_from(seconds).unwrap_or(-1); // negative numbers are not cached
    AGES.with_borrow_mut(|ages| match ages.get_or_format(number, || (number >= 0).then(format)) {
        Some(value) => read(value),
        None => read(&format()),
    })
}

/// A member of `Cache-Status`; `None` if it is not a valid header value.
#[inline]
pub fn cache_status(status: &CacheStatus<'_>) -> Option<HeaderValue> {
    with_cache_status(status, HeaderValue::clone)
}

/// Passes a member of `Cache-Status` by reference.
pub fn with_cache_status<T>(
    status: &CacheStatus<'_>,
    read: impl FnOnce(&HeaderValue) -> T,
) -> Option<T> {
    let format = || {
        let mut text = String::with_capacity(128);
        write!(text, "{status}").ok()?;
        HeaderValue::from_bytes(text.as_bytes()).ok()
    };
    let Some(ttl) = status.ttl else { return with_forward_status(status, format, read) };
    let plain = CacheStatus { cache: status.cache, ttl: status.ttl, ..CacheStatus::default() };
    let hit = CacheStatus { hit: true, ..plain };
    let fwd = Some(Fwd::UriMiss);
    let fwd_status = Some(StatusCode::OK);
    let fetched = CacheStatus { fwd, fwd_status, stored: true, ..plain };
    let collapsed_miss = CacheStatus { collapsed: true, ..fetched };
    let on_disk = CacheStatus { detail: Some("disk"), ..hit };
    let Some(common) =
        [hit, on_disk, fetched, collapsed_miss].iter().position(|common| common == status)
    else {
        return format().as_ref().map(read);
    };
    STATUSES.with_borrow_mut(|(cache, values)| {
        if cache != status.cache {
            (*cache, *values) = (status.cache.to_owned(), [const { ValueCache::new() }; 4]);
        }
        values.get_mut(common)?.get_or_format(ttl, format).map(read)
    })
}

fn with_forward_status<T>(
    status: &CacheStatus<'_>,
    format: impl FnOnce() -> Option<HeaderValue>,
    read: impl FnOnce(&HeaderValue) -> T,
) -> Option<T> {
    let CacheStatus { cache, fwd, fwd_status, detail, .. } = *status;
    if *status != (CacheStatus { cache, fwd, fwd_status, detail, ..CacheStatus::default() }) {
        return format().as_ref().map(read);
    }
    let index = usize::from(fwd_status.map_or(0, u16::from)) + detail.map_or(0, str::len);
    FORWARDED.with_borrow_mut(|all| {
        let slot = all.get_mut(index % 16)?;
        if slot.as_ref().is_none_or(|cached| cached.to_status() != *status) {
            let cache = cache.into();
            let detail = detail.map(Box::from);
            *slot = Some(ForwardStatus { cache, fwd, fwd_status, detail, value: format()? });
        }
        slot.as_ref().map(|cached| read(&cached.value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_values_equal_formatted_ones() {
        let numbers = [0, 1, 5, 5, 5 + SLOTS as u64, 5, u64::MAX, i64::MAX as u64];
        for seconds in numbers {
            assert_eq!(age(seconds), HeaderValue::from(seconds));
            let mut date = Vec::new();
            write_date(&mut date, seconds);
            assert_eq!(date, format_unix_seconds(seconds));
        }
        for cache in ["fra-1", "nrt-1", "fra-1"] {
            let plain = CacheStatus { cache, hit: true, ttl: Some(5), ..CacheStatus::default() };
            let (fwd, fwd_status) = (Some(Fwd::UriMiss), Some(StatusCode::OK));
            let fetched = CacheStatus { hit: false, fwd, fwd_status, stored: true, ..plain };
            let passed = CacheStatus { stored: false, ttl: None, ..fetched };
            let rows = [
                // These share a slot.
                passed,
                CacheStatus { fwd: Some(Fwd::Bypass), ..passed },
                CacheStatus { fwd_status: StatusCode::from_u16(216).ok(), ..passed },
                CacheStatus { detail: Some("sixteen-letters1"), ..passed },
                CacheStatus { detail: Some("sixteen-letters2"), ..passed },
                CacheStatus { collapsed: true, ..passed },
                passed,
                plain,
                CacheStatus { ttl: Some(-5), ..plain },
                CacheStatus { detail: Some("x"), ..plain },
                CacheStatus { detail: Some("disk"), ..plain },
                CacheStatus { hit: false, ..plain },
                fetched,
                CacheStatus { collapsed: true, ..fetched },
                fetched,
                CacheStatus { ttl: Some(5 + SLOTS as i64), ..plain },
                CacheStatus { key: Some("k"), ..plain },
                plain,
                CacheStatus { ttl: Some(i64::MIN), ..plain },
            ];
            for status in rows {
                let said = cache_status(&status).unwrap();
                assert_eq!(said.to_str().unwrap(), status.to_string());
            }
        }
    }
}
