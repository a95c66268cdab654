//! The JavaScript engine with one function. All its requests share it, one task at a time.
//!
//! A script that reaches a limit is stopped by an uncatchable exception. Where the engine does not
//! check for interrupts, as in some built-in functions, the edge kills this process.

use std::mem::ManuallyDrop;
use std::rc::Rc;
use std::time::Duration;

use rquickjs::allocator::RustAllocator;
use rquickjs::promise::PromiseHookType;
use rquickjs::{
    CatchResultExt, CaughtError, Context, Ctx, Error, Function, Module, Object, Persistent,
    Runtime, Value,
};

use crate::wire::{Load, OpOutput, Payload, Task, ThrownError, WireRequest, WireResponse};
use crate::worker::bridge::{self, Bridge};
use crate::worker::connection::{EdgeConnection, read_cpu_time};
use crate::worker::{platform, text};

/// Stack for recursion, well below the 8 MiB that processes have.
const STACK_SIZE: usize = 1 << 20;
/// Measuring memory visits all objects, so the next measurement waits until scripts have used this
/// multiple of its CPU time.
const MEASURE_RATIO: u32 = 40;
/// The engine's message when it runs out of memory.
const OUT_OF_MEMORY: &str = "out of memory";

type Entry = Persistent<Function<'static>>;

pub(super) struct Isolate {
    /// Exports of `web/main.js`.
    serve: Entry,
    settle: Entry,
    resume: Entry,
    run_deferred: Entry,
    /// Never dropped: the engine aborts if it is freed in the middle of an operation, and the
    /// process exits anyway.
    context: ManuallyDrop<Context>,
    bridge: Rc<Bridge>,
    /// The memory in use after loading.
    baseline: usize,
    /// The thread CPU time at which memory may be measured again.
    next_measurement: Duration,
}

impl Isolate {
    /// Creates the engine, and loads the web platform and the function's code.
    pub(super) fn load(load: Load, link: &Rc<EdgeConnection>) -> Result<Self, ThrownError> {
        let no_engine = |error: Error| ThrownError { message: error.to_string(), position: None };
        // glibc's allocator would return memory to the kernel after each batch.
        let runtime = Runtime::new_with_alloc(RustAllocator).map_err(no_engine)?;
        runtime.set_memory_limit(load.limits.memory);
        runtime.set_max_stack_size(STACK_SIZE);
        platform::allow_imports(&runtime);
        let bridge = Rc::new(Bridge::new(Rc::clone(link), load.limits));
        let link = Rc::clone(link);
        runtime.set_interrupt_handler(Some(Box::new(move || link.yield_if_due())));
        let context = ManuallyDrop::new(Context::full(&runtime).map_err(no_engine)?);
        let web = context.with(|ctx| {
            let web = platform::load(&ctx, bridge::build_host(&ctx, &bridge)).catch(&ctx);
            web.map(|web| Persistent::save(&ctx, web))
                .map_err(|error| convert_exception(&error, ""))
        })?;
        let find_entry = |name: &str| {
            let entry = context.with(|ctx| {
                Ok(Persistent::save(&ctx, web.clone().restore(&ctx)?.get::<_, Function<'_>>(name)?))
            });
            entry.map_err(no_engine)
        };
        watch_rejections(&runtime, find_entry("trackRejection")?);
        watch_adoptions(&runtime, find_entry("trackAdoption")?, Rc::clone(&bridge));
        let start = find_entry("start")?;
        let find_hint = find_entry("findHint")?;
        let file = load.file.clone();
        context.with(|ctx| {
            load_module(&ctx, start, load)
                .catch(&ctx)
                .map_err(|error| add_hint(&ctx, find_hint, convert_exception(&error, &file)))
        })?;
        let mut isolate = Self {
            serve: find_entry("serve")?,
            settle: find_entry("settle")?,
            resume: find_entry("resume")?,
            run_deferred: find_entry("runDeferred")?,
            context,
            bridge,
            baseline: 0,
            next_measurement: Duration::ZERO,
        };
        isolate.context.with(|ctx| isolate.run_microtasks(&ctx));
        isolate.baseline = isolate.measure_memory();
        Ok(isolate)
    }

    /// Runs tasks until the time slice is over. Stops after a task that had to be paused.
    pub(super) fn run_batch(&self, tasks: Vec<Task>) {
        let link = &self.bridge.link;
        let turn = link.turns_sent.get();
        self.context.with(|ctx| {
            for task in tasks {
                let ticket = task.ticket();
                self.bridge.begin_task(ticket);
                if let Err(error) = self.run_task(&ctx, task).catch(&ctx) {
                    let why = convert_exception(&error, "").message;
                    let is_memory = why.contains(OUT_OF_MEMORY);
                    self.bridge.fail(ticket, why, is_memory);
                }
                self.run_microtasks(&ctx);
                if !link.end_task() || link.turns_sent.get() != turn {
                    break;
                }
            }
        });
    }

    fn run_task(&self, ctx: &Ctx<'_>, task: Task) -> rquickjs::Result<()> {
        let (op_id, result) = match task {
            Task::Begin { ticket, request: WireRequest { method, url, headers, body, cf, .. } } => {
                let serve = self.serve.clone().restore(ctx)?;
                return serve.call((ticket, method, url, headers, body, cf));
            }
            Task::Resume { ticket } => return self.resume.clone().restore(ctx)?.call((ticket,)),
            Task::Settle { op_id, result, .. } => (op_id, result),
        };
        let settle = self.settle.clone().restore(ctx)?;
        match result {
            Err(why) => settle.call((op_id, why)),
            Ok(OpOutput::Nothing) => settle.call((op_id,)),
            Ok(OpOutput::Text(data)) => settle.call((op_id, (), &*text::decode_utf8(&data.0))),
            Ok(OpOutput::Bytes { data, is_last }) => {
                settle.call((op_id, (), Payload::Bytes(data), is_last))
            }
            Ok(OpOutput::Reply(WireResponse { status, headers, body })) => {
                settle.call((op_id, (), status, headers, body))
            }
        }
    }

    /// Runs all microtasks, even those of a stopped script: leftovers would run as part of another
    /// request.
    fn run_microtasks(&self, ctx: &Ctx<'_>) {
        loop {
            let result = match ctx.drain_jobs() {
                Err(error) => error.into_value(ctx).and_then(|value| Err(ctx.throw(value))),
                Ok(()) if self.bridge.has_deferred.take() => {
                    self.run_deferred.clone().restore(ctx).and_then(|run| run.call::<_, ()>(()))
                }
                Ok(()) => return,
            };
            if let Err(error) = result.catch(ctx)
                && !self.bridge.link.is_stopped.get()
            {
                self.bridge.log(3, format!("uncaught: {}", convert_exception(&error, "").message));
            }
        }
    }

    fn measure_memory(&mut self) -> usize {
        let start = read_cpu_time();
        let used = self.context.runtime().memory_usage().malloc_size;
        self.next_measurement = start + read_cpu_time().saturating_sub(start) * MEASURE_RATIO;
        usize::try_from(used).unwrap_or_default()
    }

    /// Whether live objects fill more than half of the memory that was free after loading.
    pub(super) fn has_grown(&mut self) -> bool {
        let max = self.baseline.midpoint(self.bridge.limits.memory);
        if self.bridge.link.cpu.get() < self.next_measurement || self.measure_memory() <= max {
            return false;
        }
        self.context.runtime().run_gc();
        self.measure_memory() > max
    }
}

/// Reports unhandled rejections to the JavaScript platform. That fails only if the script is out of
/// stack, memory or time, which it notices at its next step.
fn watch_rejections(runtime: &Runtime, on_rejection: Entry) {
    runtime.set_host_promise_rejection_tracker(Some(Box::new(
        move |ctx, promise, reason, is_handled| {
            let track = on_rejection.clone().restore(&ctx);
            let tracked =
                track.and_then(|track| track.call::<_, ()>((promise, reason, is_handled)));
            drop(tracked.catch(&ctx));
        },
    )));
}

/// Likewise reports promises that adopt another's result, for `web/forward.js`.
fn watch_adoptions(runtime: &Runtime, on_adoption: Entry, bridge: Rc<Bridge>) {
    runtime.set_promise_hook(Some(Box::new(move |ctx, kind, promise, _parent| {
        let adopter = match kind {
            // Every `await` adopts a promise, but only a task that may forward a fetch needs to know.
            _ if !bridge.has_deferred.get() => return,
            PromiseHookType::Before => Some(promise),
            PromiseHookType::After if !ctx.has_exception() => None,
            _ => return,
        };
        let track = on_adoption.clone().restore(&ctx);
        drop(track.and_then(|track| track.call::<_, ()>((adopter,))).catch(&ctx));
    })));
}

/// Evaluates the module of the site.
fn load_module<'js>(ctx: &Ctx<'js>, start: Entry, load: Load) -> rquickjs::Result<()> {
    let (module, done) = Module::declare(ctx.clone(), load.file, load.source)?.eval()?;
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
    start.restore(ctx)?.call((handler, env))
}

/// Adds the name of the missing feature, if one has caused `error`.
fn add_hint(ctx: &Ctx<'_>, find_hint: Entry, mut error: ThrownError) -> ThrownError {
    let hint = find_hint.restore(ctx).and_then(|find| find.call::<_, String>((&*error.message,)));
    error.message += &hint.catch(ctx).unwrap_or_default();
    error
}

/// Converts an exception, with its position in `file`.
fn convert_exception(error: &CaughtError<'_>, file: &str) -> ThrownError {
    // Without memory for an error, the engine throws null or leaves out the message.
    let is_memory = match error {
        CaughtError::Value(value) => value.is_null(),
        CaughtError::Exception(exception) => {
            let name = exception.as_object().get::<_, String>("name");
            name.is_ok_and(|name| name == "InternalError")
                && ["", OUT_OF_MEMORY].contains(&&*exception.message().unwrap_or_default())
        }
        CaughtError::Error(error) => matches!(error, Error::Allocation),
    };
    if is_memory {
        return ThrownError {
            message: format!("{OUT_OF_MEMORY} (functions.memory)"),
            position: None,
        };
    }
    let CaughtError::Exception(exception) = error else {
        return ThrownError { message: error.to_string().trim_end().to_owned(), position: None };
    };
    let name: Option<String> = exception.as_object().get("name").ok();
    let name = name.unwrap_or_default();
    let message = exception.message().unwrap_or_default();
    let position = exception.stack().and_then(|stack| parse_position(&stack, file));
    ThrownError { message: format!("{name}: {message}"), position }
}

/// The first `file:line:column` of a stack.
fn parse_position(stack: &str, file: &str) -> Option<(u32, u32)> {
    let (_, rest) = stack.split_once(&format!("{file}:")).filter(|_| !file.is_empty())?;
    let mut numbers = rest.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::parse_position;

    #[test]
    fn places_are_those_of_the_file() {
        let stack = "    at f (web/url.js:1:2)\n    at fetch (shop.js:13:5)\n    at shop.js:20:1\n";
        assert_eq!(parse_position(stack, "shop.js"), Some((13, 5)));
        assert_eq!(parse_position("    at shop.js:7", "shop.js"), None);
        assert_eq!(parse_position(stack, ""), None);
    }
}
