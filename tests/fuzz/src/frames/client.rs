//! The client's view of a server: its frames are valid, and stay within the client's windows.

use std::collections::{BTreeMap, BTreeSet};

use h2::Reason;
use h2::frame::Frame;

use crate::finding::{Checked, Finding, require};
use crate::pipe::FrameReader;

const DEFAULT_WINDOW: i64 = 65_535;

pub(super) struct Client {
    reader: FrameReader,
    initial_window: i64,
    /// Window updates minus received data, by stream; 0 is the connection.
    credit: BTreeMap<u32, i64>,
    /// What the client may send on the connection.
    send_window: i64,
    /// Streams whose response has ended or was reset.
    ended: BTreeSet<u32>,
    /// The server has reported a `FLOW_CONTROL_ERROR`.
    pub(super) has_exceeded_window: bool,
}

impl Client {
    pub(super) fn new() -> Self {
        Self {
            reader: FrameReader::new(),
            initial_window: DEFAULT_WINDOW,
            credit: BTreeMap::new(),
            send_window: DEFAULT_WINDOW,
            ended: BTreeSet::new(),
            has_exceeded_window: false,
        }
    }

    /// Records a frame of the client. An invalid one ends its stream or connection anyway.
    pub(super) fn note_sent(&mut self, kind: u8, id: u32, payload: &[u8]) {
        match (kind, payload) {
            (0, _) => self.send_window -= payload.len() as i64,
            (3, _) => drop(self.ended.insert(id)),
            (4, _) => {
                for setting in payload.chunks(6) {
                    if let &[0, 4, a, b, c, d] = setting {
                        self.initial_window = u32::from_be_bytes([a, b, c, d]).into();
                    }
                }
            }
            (8, &[a, b, c, d]) => {
                *self.credit.entry(id).or_default() +=
                    i64::from(u32::from_be_bytes([a & 0x7f, b, c, d]));
            }
            _ => {}
        }
    }

    /// Checks the server's frames. Returns whether one of them refuses something: a reset, a
    /// `GOAWAY` or a response.
    pub(super) fn receive_output(&mut self, output: &[u8]) -> Result<bool, Finding> {
        let frames = self.reader.read_frames(output);
        let frames = frames.map_err(|error| Finding::new("h2 rejects our frames", error))?;
        for frame in &frames {
            match frame {
                Frame::Headers(head) => {
                    self.check_open(head.stream_id().into(), head.is_end_stream())?
                }
                Frame::Data(data) => {
                    self.check_open(data.stream_id().into(), data.is_end_stream())?;
                    self.check_windows(data.stream_id().into(), data.payload().len() as i64)?;
                }
                Frame::Reset(reset) => {
                    self.ended.insert(reset.stream_id().into());
                    self.has_exceeded_window |= reset.reason() == Reason::FLOW_CONTROL_ERROR;
                }
                Frame::GoAway(away) => {
                    self.has_exceeded_window |= away.reason() == Reason::FLOW_CONTROL_ERROR
                }
                Frame::WindowUpdate(update) if update.stream_id().is_zero() => {
                    self.send_window += i64::from(update.size_increment());
                    require(self.send_window <= i32::MAX.into(), "window overflows", update)?;
                }
                _ => {}
            }
        }
        Ok(frames
            .iter()
            .any(|frame| matches!(frame, Frame::Reset(_) | Frame::GoAway(_) | Frame::Headers(_))))
    }

    fn check_open(&mut self, id: u32, is_last: bool) -> Checked {
        require(!self.ended.contains(&id), "frame after the end of a response", id)?;
        self.ended.extend(is_last.then_some(id));
        Ok(())
    }

    fn check_windows(&mut self, id: u32, length: i64) -> Checked {
        for (id, initial) in [(0, DEFAULT_WINDOW), (id, self.initial_window)] {
            let credit = self.credit.entry(id).or_default();
            *credit -= length;
            require(length == 0 || initial + *credit >= 0, "data exceeds a window", id)?;
        }
        Ok(())
    }

    /// Once no stream is left, the client must be able to upload again.
    pub(super) fn check_window_returned(&self) -> Checked {
        require(self.send_window > 0, "connection window leaks", self.send_window)
    }
}
