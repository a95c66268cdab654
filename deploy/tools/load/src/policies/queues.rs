//! Linked queues of numbered objects, each in at most one of them. All operations take constant
//! time and do not allocate.

/// Several queues, ordered from the oldest entry to the newest.
pub(super) struct Queues {
    /// One link per object, then one sentinel for each queue.
    links: Vec<Link>,
    first_sentinel: usize,
}

#[derive(Debug, Clone, Copy)]
struct Link {
    older: u32,
    newer: u32,
}

/// The link of an object that is in no queue.
const UNLINKED: Link = Link { older: u32::MAX, newer: u32::MAX };

impl Queues {
    /// `count` empty queues for `objects` objects.
    pub(super) fn new(objects: usize, count: usize) -> Self {
        let mut links = vec![UNLINKED; objects];
        links.extend((objects..objects + count).map(|sentinel| {
            let sentinel = to_link(sentinel);
            Link { older: sentinel, newer: sentinel }
        }));
        Self { links, first_sentinel: objects }
    }

    /// Appends `object`, which must not be in any queue, as the newest entry of `queue`.
    pub(super) fn push(&mut self, queue: usize, object: u32) {
        let sentinel = to_link(self.first_sentinel + queue);
        let newest = self.links[sentinel as usize].older;
        self.links[object as usize] = Link { older: newest, newer: sentinel };
        self.links[newest as usize].newer = object;
        self.links[sentinel as usize].older = object;
    }

    /// Removes an object from its queue.
    pub(super) fn remove(&mut self, object: u32) {
        let Link { older, newer } = self.links[object as usize];
        self.links[older as usize].newer = newer;
        self.links[newer as usize].older = older;
        self.links[object as usize] = UNLINKED;
    }

    pub(super) fn oldest(&self, queue: usize) -> Option<u32> {
        self.object(self.links[self.first_sentinel + queue].newer)
    }

    /// The next newer entry in the same queue.
    pub(super) fn newer(&self, object: u32) -> Option<u32> {
        self.object(self.links[object as usize].newer)
    }

    fn object(&self, link: u32) -> Option<u32> {
        ((link as usize) < self.first_sentinel).then_some(link)
    }
}

fn to_link(index: usize) -> u32 {
    u32::try_from(index).expect("there are fewer than 2^32 objects")
}
