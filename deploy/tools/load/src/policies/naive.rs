//! Simple versions of the policies, written like in their papers with linear searches, to check the
//! fast ones.

use crate::policies::Policy;
use crate::policies::cache::Cache;
use crate::policies::meridian::{NEW, NEW_QUOTA_DIVISOR, POPULAR, compute_score};

/// A simple cache: `lists` hold objects from the oldest to the newest.
struct Naive<'a> {
    policy: Policy,
    capacity: u64,
    sizes: &'a [u64],
    lists: [Vec<u32>; 3],
    /// Requests per object, as counted by the policy.
    asked: Vec<u64>,
    /// Per object: score and time of the last request.
    last: Vec<(f64, u64)>,
    /// The same when the object was queued.
    noted: Vec<(f64, u64)>,
    now: u64,
    counted: u64,
    inflation: f64,
    /// The same for objects requested once.
    inflation_of_new: f64,
    hand: usize,
}

pub(super) fn cache(policy: Policy, capacity: u64, sizes: &[u64]) -> Box<dyn Cache + '_> {
    Box::new(Naive {
        policy,
        capacity,
        sizes,
        lists: Default::default(),
        asked: vec![0; sizes.len()],
        last: vec![(0.0, 0); sizes.len()],
        noted: vec![(0.0, 0); sizes.len()],
        now: 0,
        counted: 0,
        inflation: 0.0,
        inflation_of_new: 0.0,
        hand: 0,
    })
}

impl Naive<'_> {
    fn size(&self, list: usize) -> u64 {
        self.lists[list].iter().map(|object| self.sizes[*object as usize]).sum()
    }

    fn find(&self, object: u32) -> Option<(usize, usize)> {
        let place = |list: &Vec<u32>| list.iter().position(|one| *one == object);
        self.lists.iter().enumerate().find_map(|(at, list)| Some((at, place(list)?)))
    }

    fn lacks_room(&self, lists: usize, object: u32) -> bool {
        let held: u64 = (0..lists).map(|list| self.size(list)).sum();
        held + self.sizes[object as usize] > self.capacity
    }

    fn lru(&mut self, object: u32) -> bool {
        let hit = self.find(object).map(|(_, at)| self.lists[0].remove(at)).is_some();
        while self.lacks_room(1, object) {
            self.lists[0].remove(0);
        }
        self.lists[0].push(object);
        hit
    }

    fn sieve(&mut self, object: u32) -> bool {
        if self.find(object).is_some() {
            self.asked[object as usize] = 1;
            return true;
        }
        while self.lacks_room(1, object) {
            self.hand %= self.lists[0].len();
            let at = self.lists[0][self.hand] as usize;
            if std::mem::take(&mut self.asked[at]) == 1 {
                self.hand += 1;
            } else {
                self.lists[0].remove(self.hand);
            }
            // After the newest object the hand starts again.
            if self.hand >= self.lists[0].len() {
                self.hand = 0;
            }
        }
        self.lists[0].push(object);
        false
    }

    fn s3fifo(&mut self, object: u32) -> bool {
        let found = self.find(object);
        if matches!(found, Some((0 | 1, _))) {
            self.asked[object as usize] = (self.asked[object as usize] + 1).min(3);
            return true;
        }
        if self.sizes[object as usize] > self.capacity / 10 {
            return false;
        }
        let known = found.map(|(_, at)| self.lists[2].remove(at)).is_some();
        while self.lacks_room(2, object) {
            if self.size(0) > self.capacity / 10 || self.lists[1].is_empty() {
                let oldest = self.lists[0].remove(0);
                if self.asked[oldest as usize] > 1 {
                    self.asked[oldest as usize] = 0;
                    self.lists[1].push(oldest);
                } else {
                    self.lists[2].push(oldest);
                }
                while self.size(2) > self.capacity - self.capacity / 10 {
                    self.lists[2].remove(0);
                }
            } else {
                let oldest = self.lists[1].remove(0);
                if self.asked[oldest as usize] > 0 {
                    self.asked[oldest as usize] -= 1;
                    self.lists[1].push(oldest);
                }
            }
        }
        self.asked[object as usize] = 0;
        self.lists[usize::from(known)].push(object);
        false
    }

    /// The lists are the window, probation and the protected segment.
    fn tiny_lfu(&mut self, object: u32, window: u64, protected: u64) -> bool {
        self.asked[object as usize] = (self.asked[object as usize] + 1).min(15);
        self.counted += 1;
        let held = self.lists.iter().map(Vec::len).sum::<usize>() as u64;
        if self.counted >= 10 * held.max(10) {
            self.asked.iter_mut().for_each(|asked| *asked /= 2);
            self.counted = 0;
        }
        let window = (self.capacity * window).div_ceil(100);
        let main = self.capacity - window;
        if let Some((list, at)) = self.find(object) {
            self.lists[list].remove(at);
            self.lists[if list == 0 { 0 } else { 2 }].push(object);
            while self.size(2) > main * protected / 100 {
                let oldest = self.lists[2].remove(0);
                self.lists[1].push(oldest);
            }
            return true;
        }
        if self.sizes[object as usize] > self.capacity {
            return false;
        }
        self.lists[0].push(object);
        while self.size(0) > window {
            let candidate = self.lists[0].remove(0);
            self.compete(candidate, main);
        }
        false
    }

    fn compete(&mut self, candidate: u32, main: u64) {
        let size = self.sizes[candidate as usize];
        let all: Vec<u32> = self.lists[1].iter().chain(&self.lists[2]).copied().collect();
        let left =
            |gone: usize| all[gone..].iter().map(|one| self.sizes[*one as usize]).sum::<u64>();
        let Some(gone) = (0..=all.len()).find(|gone| size + left(*gone) <= main) else { return };
        let asked: u64 = all[..gone].iter().map(|one| self.asked[*one as usize]).sum();
        if gone == 0 || self.asked[candidate as usize] > asked {
            for victim in &all[..gone] {
                self.lists[1..].iter_mut().for_each(|list| list.retain(|one| one != victim));
            }
            self.lists[1].push(candidate);
        }
    }

    fn evict_least(&mut self) {
        let worth = |object: &u32| self.last[*object as usize];
        let order = |a: &u32, b: &u32| worth(a).partial_cmp(&worth(b)).expect("numbers");
        let least = self.lists[0].iter().copied().min_by(order).expect("it is not empty");
        self.inflation = self.last[least as usize].0;
        self.lists[0].retain(|one| *one != least);
        self.asked[least as usize] = 0;
    }

    fn ranked(&mut self, object: u32) -> bool {
        let hit = self.find(object).is_some();
        while !hit && self.policy == Policy::Lfu && self.lacks_room(1, object) {
            self.evict_least();
        }
        self.asked[object as usize] += 1;
        let asked = self.asked[object as usize] as f64;
        let worth = match self.policy {
            Policy::Gdsf => self.inflation + asked / self.sizes[object as usize] as f64,
            _ => asked,
        };
        self.last[object as usize] = (worth, self.now);
        if !hit {
            self.lists[0].push(object);
        }
        while self.size(0) > self.capacity {
            self.evict_least();
        }
        hit
    }
}

impl Naive<'_> {
    /// The lists are the two queues; counts remain after eviction.
    fn meridian(&mut self, object: u32) -> bool {
        let hit = self.find(object).is_some();
        if !hit {
            self.counted += 1;
            let held = (self.lists[NEW].len() + self.lists[POPULAR].len()) as u64;
            if self.counted > held.max(128) {
                self.counted = 0;
                for (at, uses) in (0..).zip(&mut self.asked) {
                    *uses /= if self.lists.iter().any(|list| list.contains(&at)) { 1 } else { 2 };
                }
            }
        }
        let uses = (self.asked[object as usize] + 1).min(63);
        self.asked[object as usize] = uses;
        // Exactly the same arithmetic, so that both versions agree on equal scores.
        let own = compute_score(uses as u32, self.sizes[object as usize], self.capacity);
        let floor = if uses > 1 { self.inflation } else { self.inflation_of_new };
        self.last[object as usize] = (floor + own, self.now);
        if !hit {
            self.queue(object);
        }
        while self.size(NEW) + self.size(POPULAR) > self.capacity {
            self.evict_next();
        }
        hit
    }

    fn queue(&mut self, object: u32) {
        self.noted[object as usize] = self.last[object as usize];
        let queue = if self.asked[object as usize] > 1 { POPULAR } else { NEW };
        self.lists[queue].push(object);
    }

    fn evict_next(&mut self) {
        let has_too_many_new = self.size(NEW) > self.capacity / NEW_QUOTA_DIVISOR;
        let all = self.lists[NEW].iter().chain(&self.lists[POPULAR]).copied();
        let competing = all.filter(|one| !has_too_many_new || self.lists[NEW].contains(one));
        let noted = |object: &u32| self.noted[*object as usize];
        let order = |a: &u32, b: &u32| noted(a).partial_cmp(&noted(b)).expect("numbers");
        let next = competing.min_by(order).expect("they are not empty");
        let was_new = self.lists[NEW].contains(&next);
        self.lists.iter_mut().for_each(|list| list.retain(|one| *one != next));
        let is_popular = self.asked[next as usize] > 1;
        if was_new == is_popular || self.last[next as usize] > self.noted[next as usize] {
            self.queue(next);
            return;
        }
        let (score, _) = self.noted[next as usize];
        if was_new || !has_too_many_new {
            self.inflation_of_new = self.inflation_of_new.max(score);
        }
        if !has_too_many_new {
            self.inflation = self.inflation.max(score);
        }
    }
}

impl Cache for Naive<'_> {
    fn access(&mut self, object: u32) -> bool {
        self.now += 1;
        let is_counted = matches!(self.policy, Policy::TinyLfu | Policy::WTinyLfu);
        if self.sizes[object as usize] > self.capacity && !is_counted {
            return false;
        }
        match self.policy {
            Policy::Lru => self.lru(object),
            Policy::Sieve => self.sieve(object),
            Policy::S3Fifo => self.s3fifo(object),
            Policy::TinyLfu => self.tiny_lfu(object, 0, 0),
            Policy::WTinyLfu => self.tiny_lfu(object, 1, 80),
            Policy::Lfu | Policy::Gdsf => self.ranked(object),
            Policy::Meridian => self.meridian(object),
        }
    }

    fn contains(&self, object: u32) -> bool {
        let is_ghost = |list| self.policy == Policy::S3Fifo && list == 2;
        self.find(object).is_some_and(|(list, _)| !is_ghost(list))
    }
}
