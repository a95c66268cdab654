//! The worker's connection to the edge, and the events that it buffers for the next `Turn`.

use std::cell::{Cell, RefCell, RefMut};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use crate::wire::{
    Event, MAX_TURN_BYTES, PREFIX_LEN, Ticket, ToWorker, Turn, decode_frame, encode_frame,
};
use crate::worker::sandbox::CpuRlimit;

/// Large enough to read most batches with one system call.
const READ_BUFFER: usize = 128 << 10;

pub(super) struct EdgeConnection {
    socket: RefCell<BufReader<UnixStream>>,
    cpu_rlimit: RefCell<CpuRlimit>,
    events: RefCell<Vec<Event>>,
    /// Estimated size of `events`.
    bytes: Cell<usize>,
    pub(super) turns_sent: Cell<u64>,
    /// The length of a time slice.
    pub(super) turn_len: Cell<Duration>,
    turn_start: Cell<Instant>,
    task_start: Cell<Instant>,
    /// The index of the running task's entry in `events`.
    task_index: Cell<usize>,
    /// The request that the task is for; 0 while the code loads.
    pub(super) ticket: Cell<Ticket>,
    /// CPU time of this thread when the last `Turn` was sent.
    pub(super) cpu: Cell<Duration>,
    /// The edge has refused to resume the running task.
    pub(super) is_stopped: Cell<bool>,
}

/// The CPU time of this thread, to the nanosecond. The process clock has a resolution of several
/// milliseconds.
pub(super) fn read_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

impl EdgeConnection {
    pub(super) fn new(socket: UnixStream) -> io::Result<Self> {
        let mut cpu_rlimit = CpuRlimit::default();
        cpu_rlimit.extend(Duration::ZERO)?;
        Ok(Self {
            socket: RefCell::new(BufReader::with_capacity(READ_BUFFER, socket)),
            cpu_rlimit: RefCell::new(cpu_rlimit),
            events: RefCell::default(),
            bytes: Cell::new(0),
            turns_sent: Cell::new(0),
            turn_len: Cell::default(),
            turn_start: Cell::new(Instant::now()),
            task_start: Cell::new(Instant::now()),
            task_index: Cell::new(0),
            ticket: Cell::new(0),
            cpu: Cell::default(),
            is_stopped: Cell::new(false),
        })
    }

    pub(super) fn socket(&self) -> RefMut<'_, UnixStream> {
        RefMut::map(self.socket.borrow_mut(), BufReader::get_mut)
    }

    /// Waits for the message that starts the next time slice. `None` if the edge has closed the
    /// connection.
    pub(super) fn receive_message(&self) -> io::Result<Option<ToWorker>> {
        let mut socket = self.socket.borrow_mut();
        if socket.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut prefix = [0; PREFIX_LEN];
        socket.read_exact(&mut prefix)?;
        let length = usize::try_from(u32::from_le_bytes(prefix)).map_err(io::Error::other)?;
        let mut frame = vec![0; length];
        socket.read_exact(&mut frame)?;
        self.turn_start.set(Instant::now());
        self.task_start.set(self.turn_start.get());
        self.is_stopped.set(false);
        decode_frame(&frame).map(Some)
    }

    pub(super) fn send_turn(&self, is_paused: bool, is_retiring: bool) -> io::Result<()> {
        let total_cpu_time = read_cpu_time();
        let cpu_time = total_cpu_time.saturating_sub(self.cpu.replace(total_cpu_time));
        self.cpu_rlimit.borrow_mut().extend(total_cpu_time)?;
        let mut turn =
            Turn { cpu_time, total_cpu_time, is_paused, is_retiring, events: self.events.take() };
        let frame = encode_frame(&turn)?;
        turn.events.clear();
        self.events.replace(turn.events);
        self.bytes.set(0);
        self.turns_sent.set(self.turns_sent.get() + 1);
        self.socket().write_all(&frame)
    }

    pub(super) fn begin_task(&self, ticket: Ticket) {
        let mut events = self.events.borrow_mut();
        self.ticket.set(ticket);
        self.task_index.set(events.len());
        events.push(Event::Task { ticket, elapsed: Duration::ZERO });
    }

    /// Records the task's elapsed time. Returns whether the time slice has time left.
    pub(super) fn end_task(&self) -> bool {
        let now = Instant::now();
        let mut events = self.events.borrow_mut();
        if let Some(Event::Task { elapsed, .. }) = events.get_mut(self.task_index.get()) {
            *elapsed = now - self.task_start.replace(now);
        }
        now - self.turn_start.get() < self.turn_len.get()
    }

    /// The events of the running task that are not sent yet.
    pub(super) fn task_events(&self) -> RefMut<'_, [Event]> {
        let events = self.events.borrow_mut();
        RefMut::map(events, |events| events.get_mut(self.task_index.get()..).unwrap_or_default())
    }

    pub(super) fn push_event(&self, event: Event) {
        if self.bytes.get() > MAX_TURN_BYTES {
            self.pause_task();
        }
        // A stopped task may still respond to other requests that share a promise with it.
        if self.bytes.get() <= MAX_TURN_BYTES {
            self.bytes.set(self.bytes.get() + event.estimate_size());
            self.events.borrow_mut().push(event);
        }
    }

    /// The engine's interrupt handler: pauses the task if the time slice is over. Returns whether
    /// the script must be stopped.
    pub(super) fn yield_if_due(&self) -> bool {
        if self.turn_start.get().elapsed() >= self.turn_len.get() {
            self.pause_task();
        }
        self.is_stopped.get()
    }

    /// Sends a `Turn` in the middle of a task, and waits for the edge to resume or stop it.
    fn pause_task(&self) {
        if self.is_stopped.get() {
            return;
        }
        self.end_task();
        let decision = self.send_turn(true, false).and_then(|()| self.receive_message());
        self.is_stopped.set(!matches!(decision, Ok(Some(ToWorker::Resume))));
        self.begin_task(self.ticket.get());
    }
}
