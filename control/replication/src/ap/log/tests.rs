//! Reads of the log while its file is ahead of memory.

use redb::Durability;

use crate::ap::tests::opened;
use crate::ap::vector::Vector;
use crate::machine::watermarks::Watermarks;
use crate::store::OperationError;

#[tokio::test]
async fn a_read_during_a_compaction_skips_no_entry() {
    let replica = opened(1_000).remove(0);
    for tag in ["a", "b"] {
        replica.purge(tag, None).unwrap();
    }
    let log = &replica.log;
    let first_after =
        async |seq| log.entries(seq, 9).await.map(|page| page.first().map(|entry| entry.seq));
    let compact_file = |low_water| {
        let marks = Watermarks { low_water, ..log.lock_state().data.marks };
        let written = log.tables.write(Durability::Immediate, |disk| {
            disk.pop_oldest()?;
            Ok((disk.put_marks(marks)?, true))
        });
        written.unwrap();
    };
    assert_eq!(first_after(0).await, Ok(Some(1)));
    compact_file(1);
    assert_eq!(first_after(0).await, Err(OperationError::Incomplete));
    assert_eq!(first_after(1).await, Ok(Some(2)));
    let for_peer = log.read_missing(&Vector::default(), usize::MAX).unwrap();
    assert_eq!(for_peer, Some((Vec::new(), false)));
    compact_file(2);
    assert_eq!(first_after(1).await, Err(OperationError::Incomplete), "the log does not end here");
    assert_eq!(first_after(2).await, Ok(None));
}
