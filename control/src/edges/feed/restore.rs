//! The snapshot for an edge that has followed another log, as after a restore.
//!
//! The edge keeps its responses for outages, so it needs every purge of this log: some may have been
//! accepted before it returned.

use meridian_control_replication::machine::build_frame;
use meridian_control_replication::store::{OperationError, Snapshot};
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::{ByeReason, Frame, SnapItem};
use meridian_control_wire::operation::Operation;
use meridian_control_wire::selector::Selector;

use crate::edges::feed::{EndReason, PAGE_SIZE, StreamWriter};

impl StreamWriter {
    /// Sends the snapshot if the edge has applied operations that were lost with a replica's disk.
    /// That shows only once all replicas are reachable, which may be long after the stream began.
    pub(super) async fn revert_lost_operations(&mut self) -> Result<(), EndReason> {
        let Some((cursor, since)) = &self.unconfirmed else { return Ok(()) };
        let Some(is_lost) = self.broadcaster.store.has_lost_operations(cursor, *since) else {
            return Ok(());
        };
        let Some((cursor, _)) = self.unconfirmed.take().filter(|_| is_lost) else { return Ok(()) };
        tracing::warn!(edge = %self.edge, "the edge has changes that no replica has: it gets all \
            sites again, and must revalidate its whole cache");
        self.sent_seq = self.broadcaster.store.state().last;
        let mut out = Vec::new();
        self.send_restore(&cursor, &mut out).await?;
        self.enqueue(out).await
    }

    /// Sends `out`, the sites and all purges. The end of the snapshot stays in `out`.
    pub(super) async fn send_restore(
        &mut self,
        edge_cursor: &Cursor,
        out: &mut Vec<u8>,
    ) -> Result<(), EndReason> {
        self.write_sites(edge_cursor, out); // keeps the edge's cursor until the snapshot ends
        let cursor = self.broadcaster.store.cursor(self.sent_seq);
        Frame::SnapBegin { cursor: cursor.clone(), purge_all: true, restored: true }.write(out);
        let mut after = 0;
        while after < self.sent_seq {
            let (last, items) = self.read_purges(after, &cursor).await?;
            if last <= after {
                return Err(Some(ByeReason::Broken)); // entries are missing
            }
            for batch in items.chunks(PAGE_SIZE) {
                batch.iter().for_each(|item| Frame::SnapItem(item.clone()).write(out));
                self.enqueue(std::mem::take(out)).await?;
            }
            after = last;
        }
        Frame::SnapEnd { cursor }.write(out);
        self.reported = Some(self.sent_seq);
        Ok(())
    }

    /// The next purges after entry `after`, and the last entry that they cover.
    async fn read_purges(
        &self,
        after: u64,
        cursor: &Cursor,
    ) -> Result<(u64, Vec<SnapItem>), EndReason> {
        let store = &self.broadcaster.store;
        match store.entries(after, PAGE_SIZE).await {
            Ok(entries) => {
                let mut last = after;
                let mut items = Vec::new();
                for entry in entries {
                    last = entry.seq;
                    if let Frame::Op { operation, .. } = build_frame(entry, cursor.clone()) {
                        let Operation { selectors, soft, except_immutable, site, .. } = operation;
                        items.push(SnapItem {
                            selectors,
                            soft,
                            except_immutable,
                            site,
                            seq: Some(last),
                        });
                    }
                }
                Ok((last, items))
            }
            Err(OperationError::Compacted { .. }) => {
                let Snapshot { at, items } = store.snapshot(after);
                let all = SnapItem {
                    selectors: vec![Selector::All],
                    soft: false,
                    except_immutable: false,
                    site: None,
                    seq: None,
                };
                let items = items.unwrap_or_else(|| vec![all]).into_iter();
                Ok((at, items.map(|item| SnapItem { seq: Some(at), ..item }).collect()))
            }
            Err(_) => Err(Some(ByeReason::Broken)),
        }
    }
}
