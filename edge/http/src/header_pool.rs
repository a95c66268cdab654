//! A per-thread pool of empty header maps: a new map takes two allocations, and more as it grows.

use std::cell::RefCell;

use http::HeaderMap;

/// Limits of each thread's pool: about 350 kB.
const MAX_MAPS: usize = 128;
const MAX_CAPACITY: usize = 24;

thread_local! {
    static MAPS: RefCell<Vec<HeaderMap>> = const { RefCell::new(Vec::new()) };
}

/// An empty map with capacity for `headers` entries.
#[inline]
pub fn take_map(headers: usize) -> HeaderMap {
    let spare = MAPS.with_borrow_mut(Vec::pop).filter(|map| map.capacity() >= headers);
    spare.unwrap_or_else(|| HeaderMap::with_capacity(headers))
}

/// Clears `map`, and pools its allocation for [`take_map`] unless the pool is full.
#[inline]
pub fn recycle_map(map: &mut HeaderMap) {
    if (1..=MAX_CAPACITY).contains(&map.capacity()) {
        map.clear();
        // Fails only while the thread ends.
        let _ending = MAPS.try_with(|maps| {
            let mut maps = maps.borrow_mut();
            if maps.len() < MAX_MAPS {
                maps.push(std::mem::take(map));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use http::header::{COOKIE, HeaderValue};

    use super::*;

    #[test]
    fn keeps_few_small_maps_and_none_of_their_headers() {
        for capacity in [MAX_CAPACITY + 1, MAX_CAPACITY].repeat(2 * MAX_MAPS) {
            let mut map = HeaderMap::with_capacity(capacity);
            map.append(COOKIE, HeaderValue::from_static("session=1"));
            map.append(COOKIE, HeaderValue::from_static("session=2"));
            recycle_map(&mut map);
        }
        for _ in 0..MAX_MAPS {
            let map = take_map(0);
            assert_eq!((map.len(), map.capacity()), (0, MAX_CAPACITY));
        }
        assert_eq!(take_map(0).capacity(), 0);
    }
}
