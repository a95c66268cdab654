//! An edge with a disk restarts, in every possible order of events.
//!
//! The system: one URL, one edge, one control plane, and a disk that forgets what was not synced. The property: what
//! was purged before the edge knew all purges again, in any life, is never answered from the store. The
//! one exception is an edge that reaches neither the control plane nor the origin, and marks its answer.
//!
//! Absent on purpose: soft purges, several edges, time, and the stricter values of `control_loss`.
//! [`crate::handover`] has processes that overlap.

use crate::search::{Found, Step, Verdict, search};

/// Purges in the stream. With two of them the search takes half a minute, and finds no more.
const PURGES: usize = 1;

/// Where the edge looks before it forgets a purge.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Looks {
    Memory,
    Index,
    Files,
}

/// What the control plane remembers of the disk.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Remembers {
    Nothing,
    Starts,
    StartsAndOwnPurges,
}

/// What an edge that reaches no replica after its start does with an old response.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Alone {
    Revalidates,
    /// Its last contact before the stop is recent enough for `max_control_lag`.
    TrustsLastContact,
    /// It revalidates, but covers a failure of the origin without a mark.
    HidesFailure,
}

#[derive(Clone, Copy, Debug)]
struct Design {
    alone: Alone,
    /// Old responses are hidden until the stream has reached the present once in this life.
    waits: bool,
    /// Stamps beyond the end of the journal count as its end.
    limits_stamps: bool,
    /// The position in the stream follows its purges in one journal; else it has a file of its own.
    has_one_journal: bool,
    /// Purges that no stream tells again are on disk before the client has its answer.
    syncs_own: bool,
    looks: Looks,
    /// A disk with fewer is an older copy.
    remembers: Remembers,
    /// What replaces or drops a response leaves a note on disk.
    notes_drops: bool,
}

const RIGHT: Design = Design {
    alone: Alone::Revalidates,
    waits: true,
    limits_stamps: true,
    has_one_journal: true,
    syncs_own: true,
    looks: Looks::Files,
    remembers: Remembers::StartsAndOwnPurges,
    notes_drops: true,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Stored {
    version: u8,
    stamp: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
struct Record {
    epoch: u8,
    cursor: u8,
    own: u8,
    hard: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
struct Disk {
    journal: Vec<Record>,
    synced: usize,
    cursor: u8,
    stored: Option<Stored>,
    starts: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
struct World {
    version: u8,
    /// The version that came with each purge of the stream; 0: it was about another URL.
    stream: Vec<u8>,
    epoch: u8,
    hard: u8,
    cursor: u8,
    memory: Option<Stored>,
    flight: Option<Stored>,
    /// The present was reached in this life.
    is_current: bool,
    /// What a killed process leaves, and what a power failure leaves of the response.
    disk: Disk,
    synced: Option<Stored>,
    copy: Option<Disk>,
    known_starts: u8,
    known_own: u8,
    /// No older version may be answered.
    floor: u8,
    own: u8,
    crashes: u8,
    fetches: u8,
    lives: u8,
    stored_in: u8,
    is_wrong: bool,
    /// Something that was stored in an earlier life was answered.
    is_useful: bool,
}

impl World {
    /// The next life, with this disk.
    fn restarted(&self, design: Design, disk: Disk) -> Self {
        let mut next = Self { disk, ..self.clone() };
        next.disk.synced = next.disk.journal.len();
        let last = next.disk.journal.last().copied().unwrap_or_default();
        (next.epoch, next.hard) = (last.epoch, last.hard);
        next.cursor = if design.has_one_journal { last.cursor } else { next.disk.cursor };
        if let Some(stored) = &mut next.disk.stored
            && design.limits_stamps
        {
            stored.stamp = stored.stamp.min(next.epoch);
        }
        let misses_starts =
            design.remembers != Remembers::Nothing && next.disk.starts != next.known_starts;
        let misses_purges =
            design.remembers == Remembers::StartsAndOwnPurges && last.own < next.known_own;
        if misses_starts || misses_purges {
            next.disk.stored = None;
        }
        next.disk.starts += 1;
        next.known_starts = next.disk.starts;
        next.synced = next.disk.stored;
        (next.memory, next.flight, next.is_current) = (None, None, false);
        next.lives += 1;
        next.floor = next.floor.max(next.stream.iter().copied().max().unwrap_or(0));
        next
    }

    fn record(&mut self) {
        let Self { epoch, cursor, own, hard, .. } = *self;
        self.disk.journal.push(Record { epoch, cursor, own, hard });
    }

    fn with(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut next = self.clone();
        change(&mut next);
        next
    }

    /// What the control plane does, and what the edge hears of it.
    fn purges(&self, design: Design, steps: &mut Vec<Step<Self>>) {
        if self.stream.len() < PURGES {
            let purge = |next: &mut Self| {
                next.version += 1;
                next.stream.push(next.version);
            };
            steps.push(("a purge is accepted", self.with(purge)));
            let other = self.with(|next| next.stream.push(0));
            steps.push(("a purge of another URL is accepted", other));
        }
        if usize::from(self.cursor) < self.stream.len() {
            let apply = |next: &mut Self| {
                let version = next.stream.get(usize::from(next.cursor)).copied().unwrap_or(0);
                (next.epoch, next.cursor) = (next.epoch + 1, next.cursor + 1);
                next.disk.cursor = next.cursor;
                if version > 0 {
                    next.hard = next.epoch;
                }
                next.record();
                next.floor = next.floor.max(version);
            };
            steps.push(("the edge applies the next purge", self.with(apply)));
        } else if !self.is_current {
            steps.push(("the present is reached", self.with(|next| next.is_current = true)));
        }
        if self.own < 1 {
            let invalidate = |next: &mut Self| {
                (next.own, next.version, next.epoch) =
                    (next.own + 1, next.version + 1, next.epoch + 1);
                (next.hard, next.floor) = (next.epoch, next.version);
                next.record();
                if design.syncs_own {
                    next.disk.synced = next.disk.journal.len();
                }
            };
            steps.push(("an unsafe method is answered", self.with(invalidate)));
        }
        if self.known_own < self.own {
            steps.push(("the edge reports", self.with(|next| next.known_own = next.own)));
        }
    }

    fn fetches(&self, design: Design, steps: &mut Vec<Step<Self>>) {
        let Some(arriving) = self.flight else {
            if self.fetches < 2 {
                let leave = |next: &mut Self| {
                    next.fetches += 1;
                    next.flight = Some(Stored { version: next.version, stamp: next.epoch });
                };
                steps.push(("a fetch leaves", self.with(leave)));
            }
            return;
        };
        let store = |next: &mut Self| {
            next.flight = None;
            if arriving.stamp >= next.hard {
                (next.memory, next.disk.stored) = (Some(arriving), Some(arriving));
                next.stored_in = next.lives;
            }
        };
        steps.push(("its response is stored", self.with(store)));
        // Then no cache may reuse what was stored before.
        let drop_it = |next: &mut Self| {
            (next.flight, next.memory) = (None, None);
            next.floor = next.floor.max(arriving.version);
            if design.notes_drops {
                (next.disk.stored, next.synced) = (None, None);
            }
        };
        steps.push(("its response may not be stored", self.with(drop_it)));
    }

    fn answers(&self, design: Design, steps: &mut Vec<Step<Self>>) {
        let is_usable = |stored: &Stored| stored.stamp >= self.hard;
        if let Some(stored) = self.memory.filter(is_usable) {
            let answer = self.with(|next| next.is_wrong |= stored.version < next.floor);
            steps.push(("memory answers", answer));
        } else if let Some(stored) = self.disk.stored.filter(is_usable)
            && (self.is_current || !design.waits || design.alone == Alone::TrustsLastContact)
        {
            let answer = |next: &mut Self| {
                next.is_wrong |= stored.version < next.floor;
                next.is_useful |= next.stored_in < next.lives;
                next.memory = Some(stored);
            };
            steps.push(("the disk answers", self.with(answer)));
        } else if let Some(stored) = self.disk.stored.filter(is_usable) {
            self.revalidate(design, stored, steps);
        }
    }

    /// The edge has given up waiting for a replica. If the origin has another version, that is a
    /// fetch like any other.
    fn revalidate(&self, design: Design, stored: Stored, steps: &mut Vec<Step<Self>>) {
        if stored.version == self.version {
            let confirm = |next: &mut Self| {
                next.is_wrong |= stored.version < next.floor;
                next.memory = Some(Stored { stamp: next.epoch, ..stored });
            };
            steps.push(("the origin confirms what the disk has", self.with(confirm)));
        }
        let is_marked = design.alone != Alone::HidesFailure;
        let cover = self.with(|next| next.is_wrong |= !is_marked && stored.version < next.floor);
        steps.push(("the origin fails, and the disk answers", cover));
    }

    fn housekeeping(&self, design: Design, steps: &mut Vec<Step<Self>>) {
        if self.disk.synced < self.disk.journal.len() {
            let sync = self.with(|next| next.disk.synced = next.disk.journal.len());
            steps.push(("the journal is synced", sync));
        }
        if self.synced != self.disk.stored {
            let sync = self.with(|next| next.synced = next.disk.stored);
            steps.push(("the stored response is synced", sync));
        }
        let concerns = |stored: Option<Stored>| stored.is_some_and(|one| one.stamp < self.hard);
        let is_needed = concerns(self.memory)
            || design.looks != Looks::Memory && concerns(self.disk.stored)
            || design.looks == Looks::Files && concerns(self.synced);
        if self.hard > 0 && self.flight.is_none() && !is_needed {
            steps.push(("the purge is forgotten", self.with(|next| next.hard = 0)));
        }
        if self.copy.is_none() && self.own == 0 {
            let copy = Disk { stored: self.synced, ..self.disk.clone() };
            steps.push(("an operator copies the disk", self.with(|next| next.copy = Some(copy))));
        }
    }

    fn crashes(&self, design: Design, steps: &mut Vec<Step<Self>>) {
        if self.crashes > 0 {
            return;
        }
        let world = self.with(|next| next.crashes += 1);
        steps.push(("the process is killed", world.restarted(design, self.disk.clone())));
        for len in self.disk.synced..=self.disk.journal.len() {
            let journal = self.disk.journal.get(..len).unwrap_or_default().to_vec();
            let last = journal.last().map_or(0, |record| record.cursor);
            for stored in [self.disk.stored, self.synced] {
                for cursor in [self.disk.cursor, last] {
                    let journal = journal.clone();
                    let disk = Disk { journal, stored, cursor, ..self.disk.clone() };
                    steps.push(("the power fails", world.restarted(design, disk)));
                }
            }
        }
        // That takes longer than a report.
        if let Some(copy) = self.copy.as_ref().filter(|_| self.known_own == self.own) {
            steps.push(("the copy is put back", world.restarted(design, copy.clone())));
        }
    }

    fn next(&self, design: Design) -> Vec<Step<Self>> {
        let mut steps = Vec::new();
        self.purges(design, &mut steps);
        self.fetches(design, &mut steps);
        self.answers(design, &mut steps);
        self.housekeeping(design, &mut steps);
        self.crashes(design, &mut steps);
        steps
    }
}

fn run(design: Design) -> Found {
    let first = World { is_current: true, ..World::default() };
    let judge = |world: &World| Verdict { is_wrong: world.is_wrong, is_useful: world.is_useful };
    search(first, |world| world.next(design), judge)
}

#[test]
fn purged_responses_never_return_after_a_restart() {
    let Found { states, is_useful, wrong } = run(RIGHT);
    assert_eq!(wrong, None);
    assert!(is_useful, "old responses are used");
    assert!(states > 10_000, "{states}");
}

#[test]
fn detects_designs_that_bring_purged_responses_back() {
    let rows = [
        ("answers before it has caught up", Design { waits: false, ..RIGHT }, 5),
        ("trusts its last contact", Design { alone: Alone::TrustsLastContact, ..RIGHT }, 5),
        ("does not mark what it cannot confirm", Design { alone: Alone::HidesFailure, ..RIGHT }, 5),
        ("believes stamps beyond the journal", Design { limits_stamps: false, ..RIGHT }, 9),
        ("keeps its position elsewhere", Design { has_one_journal: false, ..RIGHT }, 7),
        ("does not sync its own purges", Design { syncs_own: false, ..RIGHT }, 6),
        ("forgets purges by its memory", Design { looks: Looks::Memory, ..RIGHT }, 7),
        ("forgets purges by its index", Design { looks: Looks::Index, ..RIGHT }, 12),
        ("does not notice copies", Design { remembers: Remembers::Nothing, ..RIGHT }, 9),
        ("knows copies by their starts", Design { remembers: Remembers::Starts, ..RIGHT }, 9),
        ("does not note what it drops", Design { notes_drops: false, ..RIGHT }, 6),
    ];
    for (name, design, steps) in rows {
        let wrong = run(design).wrong.unwrap_or_else(|| panic!("no error found: {name}"));
        assert_eq!(wrong.len(), steps, "{name}: {}", wrong.join("; "));
    }
}
