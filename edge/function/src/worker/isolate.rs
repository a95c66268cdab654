//! The engine with one function. All its requests share it, a turn at a time.
//!
//! A script that reaches a limit is stopped by an exception that it cannot catch. Where the engine does not look at the
//! time, as in some functions of its own, the edge ends this process.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use rquickjs::{
    CatchResultExt, CaughtError, Context, Ctx, Error, Function, Module, Object, Persistent,
    Runtime, Value,
};
use rustix::time::{ClockId, clock_gettime};

use crate::wire::{Event, Fault, Given, Load, Thrown, Ticket, ToWorker, Turn, WorkerLimits};
use crate::worker::bridge::{self, Bridge};
use crate::worker::platform;

/// Stack for recursion, well below the 8 MiB that processes have.
const STACK: usize = 1 << 20;
/// How often the memory is measured, in requests: that visits all objects.
const MEASURED: u32 = 256;
/// A script that was asked about fewer times has done little, and gets this many times as long.
const FEW: u32 = 10;
const PATIENCE: u32 = 3;
/// What the engine says if memory is over.
const OUT_OF_MEMORY: &str = "out of memory";

/// See the module. Its values go before the engine.
pub(super) struct Isolate {
    serve: Persistent<Function<'static>>,
    settle: Persistent<Function<'static>>,
    context: Context,
    runtime: Runtime,
    bridge: Rc<Bridge>,
    watch: Rc<Watch>,
    limits: WorkerLimits,
    begun: u32,
    is_spent: bool,
}

/// Processor time of the present turn.
#[derive(Default)]
struct Watch {
    begun: Cell<Duration>,
    limit: Cell<Duration>,
    /// How often the engine has asked: each time it has done about as much.
    asked: Cell<u32>,
    /// Whether the script was stopped.
    stopped: Cell<bool>,
}

/// The processor time of this thread, to the nanosecond. That of the process comes in steps of some milliseconds.
fn worked() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

impl Watch {
    fn begin(&self, limit: Duration) {
        self.begun.set(worked());
        self.limit.set(limit);
        self.asked.set(0);
        self.stopped.set(false);
    }

    fn is_over(&self) -> bool {
        self.asked.set(self.asked.get().saturating_add(1));
        // On a busy host, a virtual machine counts time in which it did not run.
        let patience = if self.asked.get() < FEW { PATIENCE } else { 1 };
        let over = worked().saturating_sub(self.begun.get()) > self.limit.get() * patience;
        self.stopped.set(over || self.stopped.get());
        self.stopped.get()
    }

    fn turn(&self, events: Vec<Event>, is_spent: bool) -> Turn {
        let total = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        let took = worked().saturating_sub(self.begun.get());
        Turn { took, total, is_spent, events }
    }
}

impl Isolate {
    /// Loads a function. `None`: the turn has the error.
    pub(super) fn load(load: &Load) -> (Option<Self>, Turn) {
        let watch = Rc::new(Watch::default());
        watch.begin(load.limits.start);
        let loaded = Self::started(load, &watch);
        let (isolate, result) = match loaded {
            Ok(isolate) => (Some(isolate), Ok(())),
            Err(_thrown) if watch.stopped.get() => {
                let most = load.limits.start.as_millis();
                let message = format!("it needs more than {most} ms of CPU time to load");
                (None, Err(Thrown { message, place: None }))
            }
            Err(thrown) => (None, Err(thrown)),
        };
        // What it says while it loads belongs to no request.
        let turn = watch.turn(vec![Event::Loaded(result)], false);
        (isolate, turn)
    }

    fn started(load: &Load, watch: &Rc<Watch>) -> Result<Self, Thrown> {
        let no_engine = |error: Error| Thrown { message: error.to_string(), place: None };
        let runtime = Runtime::new().map_err(no_engine)?;
        runtime.set_memory_limit(load.limits.memory);
        runtime.set_max_stack_size(STACK);
        platform::allow_imports(&runtime);
        let at = Rc::clone(watch);
        runtime.set_interrupt_handler(Some(Box::new(move || at.is_over())));
        let context = Context::full(&runtime).map_err(no_engine)?;
        let bridge = Rc::new(Bridge::new(load.limits.body));
        let entries = context.with(|ctx| {
            let web = platform::load(&ctx, bridge::host(&ctx, &bridge))
                .catch(&ctx)
                .map_err(|error| thrown(&error, ""))?;
            begun(&ctx, &web, load).catch(&ctx).map_err(|error| thrown(&error, &load.file))
        });
        let (serve, settle) = match entries {
            Ok(entries) => entries,
            Err(thrown) => {
                // The engine aborts if it is taken down in the middle of something, and the process ends anyway.
                std::mem::forget((context, runtime));
                return Err(thrown);
            }
        };
        bridge.take(); // nothing can be asked for before there is a request
        let (limits, watch) = (load.limits, Rc::clone(watch));
        Ok(Self {
            serve,
            settle,
            context,
            runtime,
            bridge,
            watch,
            limits,
            begun: 0,
            is_spent: false,
        })
    }

    /// Lets the script work on a message until it waits.
    pub(super) fn turn(&mut self, message: ToWorker) -> Turn {
        self.watch.begin(self.limits.turn);
        let ticket = match &message {
            ToWorker::Load(_) => return self.watch.turn(Vec::new(), true),
            ToWorker::Begin { ticket, .. } | ToWorker::Settle { ticket, .. } => *ticket,
        };
        self.bridge.begin(ticket);
        let failed = self.context.with(|ctx| {
            let done = self.work(&ctx, message).catch(&ctx);
            while ctx.drain_jobs().is_err() && !self.watch.stopped.get() {}
            done.err().map(|error| thrown(&error, "").message)
        });
        let mut events = self.bridge.take();
        if self.watch.stopped.get() {
            events.retain(|event| !is_failure(event, ticket));
            events.push(Event::Fail { ticket, fault: Fault::Stopped });
        } else if let Some(why) = failed {
            events.push(Event::Fail { ticket, fault: fault(why) });
        }
        self.is_spent |=
            self.watch.stopped.get() || events.iter().any(is_out_of_memory) || self.has_grown();
        self.watch.turn(events, self.is_spent)
    }

    fn work<'js>(&self, ctx: &Ctx<'js>, message: ToWorker) -> rquickjs::Result<()> {
        match message {
            ToWorker::Load(_) => Ok(()),
            ToWorker::Begin { ticket, request } => {
                let serve = self.serve.clone().restore(ctx)?;
                let fields = bridge::flat(ctx, &request.fields)?;
                let body = bridge::value(ctx, request.body)?;
                serve.call((ticket, request.method, request.url, fields, body, request.country))
            }
            ToWorker::Settle { ask, result, .. } => {
                let settle = self.settle.clone().restore(ctx)?;
                match result {
                    Err(why) => settle.call((ask, why)),
                    Ok(Given::Time) => settle.call((ask,)),
                    Ok(Given::Body(body)) => {
                        settle.call((ask, (), self.bridge.read(ctx, ask, &body.0)?))
                    }
                    Ok(Given::Reply { status, fields, body }) => settle.call((
                        ask,
                        (),
                        status,
                        bridge::flat(ctx, &fields)?,
                        bridge::value(ctx, body)?,
                    )),
                }
            }
        }
    }

    /// Whether the objects have more than half of the memory, which no request of its own explains.
    fn has_grown(&mut self) -> bool {
        self.begun = self.begun.wrapping_add(1);
        if !self.begun.is_multiple_of(MEASURED) {
            return false;
        }
        let used = usize::try_from(self.runtime.memory_usage().malloc_size).unwrap_or_default();
        used > self.limits.memory / 2
    }
}

/// The functions of the platform that begin a request, and that end a wait.
type Entries = (Persistent<Function<'static>>, Persistent<Function<'static>>);

/// Evaluates the module of the site.
fn begun<'js>(ctx: &Ctx<'js>, web: &Object<'js>, load: &Load) -> rquickjs::Result<Entries> {
    let (module, done) =
        Module::declare(ctx.clone(), load.file.as_str(), load.source.as_str())?.eval()?;
    match done.finish::<Value<'js>>() {
        Err(Error::WouldBlock) => {
            let why = "it awaits something while it loads: fetch and timers are only available \
                during requests";
            return Err(rquickjs::Exception::throw_type(ctx, why));
        }
        finished => finished?,
    };
    let env = Object::new(ctx.clone())?;
    for (name, value) in &load.env {
        env.set(name.as_str(), value.as_str())?;
    }
    let handler: Value<'js> = module.namespace()?.get("default")?;
    web.get::<_, Function<'js>>("start")?.call::<_, ()>((handler, env))?;
    let (serve, settle): (Function<'js>, Function<'js>) = (web.get("serve")?, web.get("settle")?);
    Ok((Persistent::save(ctx, serve), Persistent::save(ctx, settle)))
}

fn fault(why: String) -> Fault {
    if why.contains(OUT_OF_MEMORY) { Fault::Memory } else { Fault::Threw(why) }
}

fn is_failure(event: &Event, of: Ticket) -> bool {
    matches!(event, Event::Fail { ticket, .. } if *ticket == of)
}

fn is_out_of_memory(event: &Event) -> bool {
    matches!(event, Event::Fail { fault: Fault::Memory, .. })
}

/// What was thrown, with its place in `file`.
fn thrown(error: &CaughtError<'_>, file: &str) -> Thrown {
    let CaughtError::Exception(exception) = error else {
        return Thrown { message: error.to_string().trim_end().to_owned(), place: None };
    };
    let name: Option<String> = exception.as_object().get("name").ok();
    let (name, message) = (name.unwrap_or_default(), exception.message().unwrap_or_default());
    let place = exception.stack().and_then(|stack| place(&stack, file));
    Thrown { message: format!("{name}: {message}"), place }
}

/// The first `file:line:column` of a stack.
fn place(stack: &str, file: &str) -> Option<(u32, u32)> {
    let (_, rest) = stack.split_once(&format!("{file}:")).filter(|_| !file.is_empty())?;
    let mut numbers = rest.split(|mark: char| !mark.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::place;

    #[test]
    fn places_are_those_of_the_file() {
        let stack = "    at f (web/url.js:1:2)\n    at fetch (shop.js:13:5)\n    at shop.js:20:1\n";
        assert_eq!(place(stack, "shop.js"), Some((13, 5)));
        assert_eq!(place("    at shop.js:7", "shop.js"), None);
        assert_eq!(place(stack, ""), None);
    }
}
