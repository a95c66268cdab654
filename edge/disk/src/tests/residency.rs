//! When a large body may go to `sendfile`, on file systems that cannot report what is in memory.

use std::fs::File;
use std::io;
use std::sync::Arc;

use rustix::io::Errno;

use super::{BOOT, bytes_of, open_with, options, read, write};
use crate::file_system::FileSystem;
use crate::stored_record::RecordBody;

/// Fails every non-blocking read.
#[derive(Debug)]
struct Refusing(Errno);

impl FileSystem for Refusing {
    fn read_nowait(&self, _: &File, _: &mut [u8], _: u64) -> io::Result<usize> {
        Err(self.0.into())
    }
}

#[test]
fn without_nowait_a_verified_body_is_ready_for_a_second() {
    for (errno, want) in [(Errno::OPNOTSUPP, true), (Errno::AGAIN, false)] {
        let folder = tempfile::tempdir().unwrap();
        let content = open_with(&options(folder.path()), BOOT, Arc::new(Refusing(errno)));
        write(&content, "large", &[200_000]);
        content.flush();
        let kept = read(&content, "large").unwrap();
        let RecordBody::File(file) = &kept.bodies[0] else { panic!("it is in memory") };
        for _ in 0..2 {
            content.beat();
            assert!(!file.is_ready(&(0..200_000)), "{errno}");
            bytes_of(&kept.bodies[0]).unwrap();
            assert_eq!(file.is_ready(&(0..200_000)), want, "{errno}");
        }
    }
}
