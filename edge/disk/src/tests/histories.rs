//! Any order of writes, drops, faults, restarts and kills: what is read is the last word on its key.

use std::collections::HashMap;
use std::sync::Arc;

use proptest::prelude::*;
use rustix::io::Errno;

use super::faults::Faulty;
use super::restarts::copy_of;
use super::{BOOT, body, bytes_of, open, open_with, options, read, record, write};
use crate::cache_dir::Options;
use crate::file_system::FileSystem;
use crate::store::DiskStore;

#[derive(Debug, Clone)]
enum Step {
    Write(u8, usize),
    Remove(u8),
    Read(u8),
    Flush,
    Beat,
    /// Writes fail from now on, or no longer.
    Fail(bool),
    Restart,
    Kill,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let key = || 0_u8..10;
    let step = prop_oneof![
        8 => (key(), prop_oneof![4 => 0_usize..2_000, 1 => 60_000_usize..62_000]).prop_map(|(key, len)| Step::Write(key, len)),
        3 => key().prop_map(Step::Remove),
        4 => key().prop_map(Step::Read),
        1 => Just(Step::Flush),
        2 => Just(Step::Beat),
        1 => any::<bool>().prop_map(Step::Fail),
        1 => Just(Step::Restart),
        1 => Just(Step::Kill),
    ];
    proptest::collection::vec(step, 1..100)
}

/// The version that was written last of each key, unless it was dropped.
#[derive(Debug, Default)]
struct Model {
    last: HashMap<u8, (u64, usize)>,
    /// Nothing failed, and nothing had to go: all must be there.
    is_complete: bool,
}

impl Model {
    fn check(&self, content: &DiskStore, key: u8) {
        let last = self.last.get(&key);
        let Some(kept) = read(content, &key.to_string()) else {
            assert!(
                last.is_none() || !self.is_complete || content.contains(key.to_string().as_bytes()),
                "{key} is lost"
            );
            return;
        };
        let &(version, len) = last.unwrap_or_else(|| panic!("{key} is back"));
        assert_eq!(kept.stamp, version, "an older {key}");
        assert!(bytes_of(&kept.bodies[0]) == Some(body(&format!("{key} {version}"), len)));
    }

    fn check_all(&self, content: &DiskStore) {
        content.flush();
        (0..10).for_each(|key| self.check(content, key));
        let there = (0..10).filter(|key: &u8| content.contains(key.to_string().as_bytes())).count();
        assert!(there == self.last.len() || !self.is_complete);
    }
}

fn play(steps: Vec<Step>, capacity: u64) {
    let mut folder = tempfile::tempdir().unwrap();
    let disk = Arc::new(Faulty::default());
    let start = |folder: &tempfile::TempDir| {
        let options = Options { capacity, ..options(folder.path()) };
        open_with(&options, BOOT, Arc::clone(&disk) as Arc<dyn FileSystem>)
    };
    // The longest pause after an error.
    let mend = |content: &DiskStore| {
        *disk.writes.lock().unwrap() = None;
        (0..64).for_each(|_| content.beat());
    };
    let mut content = start(&folder);
    let mut model = Model { is_complete: capacity > 4 << 20, ..Model::default() };
    for (version, step) in (1..).zip(steps) {
        match step {
            Step::Write(key, len) => {
                let record = record(&key.to_string(), version, &[]);
                let body = vec![body(&format!("{key} {version}"), len).into()];
                if content.write(crate::Record { bodies: vec![body], ..record }) {
                    model.last.insert(key, (version, len));
                } else {
                    model.last.remove(&key);
                }
            }
            Step::Remove(key) => {
                content.remove(key.to_string().as_bytes());
                model.last.remove(&key);
            }
            Step::Read(key) => model.check(&content, key),
            Step::Flush => model.check_all(&content),
            Step::Beat => content.beat(),
            Step::Fail(fails) => {
                *disk.writes.lock().unwrap() = fails.then_some(Errno::IO);
                model.is_complete &= !fails;
            }
            Step::Restart => {
                mend(&content);
                drop(content);
                content = start(&folder);
            }
            Step::Kill => {
                mend(&content);
                let copy = copy_of(folder.path());
                drop(content);
                folder = copy;
                content = start(&folder);
            }
        }
    }
    mend(&content);
    model.check_all(&content);
}

#[test]
fn a_key_is_known_while_it_goes_from_the_queue_to_the_index() {
    /// Looks for the commit of one key: minutes, where the writer needs a millisecond.
    const MAX_LOOKS: u32 = 10_000_000;
    let folder = tempfile::tempdir().unwrap();
    let content = open(folder.path());
    for number in 0..2_000 {
        let key = number.to_string();
        write(&content, &key, &[1]);
        let is_committed = (0..MAX_LOOKS).any(|_| {
            assert!((0..50).all(|_| content.contains(key.as_bytes())), "{key} is lost");
            content.stats().objects > number
        });
        assert!(is_committed, "{key} is not written");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn the_last_word_on_a_key_is_read(steps in steps()) {
        play(steps, 16 << 20);
    }

    /// Segments go all the time.
    #[test]
    fn the_last_word_is_read_where_room_is_short(steps in steps()) {
        play(steps, 1 << 20);
    }
}
