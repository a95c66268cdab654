//! The web platform in JavaScript, as modules of the engine, and what functions may import.
//!
//! - [`compression`] the codecs of compression streams

mod compression;

use rquickjs::function::Func;
use rquickjs::loader::{ImportAttributes, Loader, Resolver};
use rquickjs::module::Declared;
use rquickjs::{Ctx, Error, Exception, Module, Object, Result, Runtime};

use crate::worker::{crypto, text, urls};

/// The modules in `src/web`, by their names in stack traces.
const MODULES: &[(&str, &str)] = &[
    ("web/algorithms.js", include_str!("../web/algorithms.js")),
    ("web/blob.js", include_str!("../web/blob.js")),
    ("web/body.js", include_str!("../web/body.js")),
    ("web/buffer.js", include_str!("../web/buffer.js")),
    ("web/byte-streams.js", include_str!("../web/byte-streams.js")),
    ("web/cache.js", include_str!("../web/cache.js")),
    ("web/channel.js", include_str!("../web/channel.js")),
    ("web/clone.js", include_str!("../web/clone.js")),
    ("web/compression.js", include_str!("../web/compression.js")),
    ("web/console.js", include_str!("../web/console.js")),
    ("web/continuations.js", include_str!("../web/continuations.js")),
    ("web/crypto.js", include_str!("../web/crypto.js")),
    ("web/der.js", include_str!("../web/der.js")),
    ("web/events.js", include_str!("../web/events.js")),
    ("web/fetch-event.js", include_str!("../web/fetch-event.js")),
    ("web/fetch.js", include_str!("../web/fetch.js")),
    ("web/forward.js", include_str!("../web/forward.js")),
    ("web/globals.js", include_str!("../web/globals.js")),
    ("web/headers.js", include_str!("../web/headers.js")),
    ("web/host.js", include_str!("../web/host.js")),
    ("web/html.js", include_str!("../web/html.js")),
    ("web/key-formats.js", include_str!("../web/key-formats.js")),
    ("web/main.js", include_str!("../web/main.js")),
    ("web/message.js", include_str!("../web/message.js")),
    ("web/output.js", include_str!("../web/output.js")),
    ("web/pattern-syntax.js", include_str!("../web/pattern-syntax.js")),
    ("web/performance.js", include_str!("../web/performance.js")),
    ("web/piping.js", include_str!("../web/piping.js")),
    ("web/regexp.js", include_str!("../web/regexp.js")),
    ("web/streams.js", include_str!("../web/streams.js")),
    ("web/subtle.js", include_str!("../web/subtle.js")),
    ("web/tee.js", include_str!("../web/tee.js")),
    ("web/text.js", include_str!("../web/text.js")),
    ("web/timers.js", include_str!("../web/timers.js")),
    ("web/transform.js", include_str!("../web/transform.js")),
    ("web/unsupported.js", include_str!("../web/unsupported.js")),
    ("web/url-pattern.js", include_str!("../web/url-pattern.js")),
    ("web/url.js", include_str!("../web/url.js")),
    ("web/wait.js", include_str!("../web/wait.js")),
    ("web/webidl.js", include_str!("../web/webidl.js")),
    ("web/writable.js", include_str!("../web/writable.js")),
];

/// The name of the modules that [`load_module`] creates.
const IMPORTER: &str = "web/import";

/// Evaluates the platform, which defines its globals. Returns the exports that this process calls.
pub(super) fn load<'js>(ctx: &Ctx<'js>, host: Result<Object<'js>>) -> Result<Object<'js>> {
    let host = host?;
    compression::define(&host)?;
    crypto::define(&host)?;
    text::define(&host)?;
    urls::define(&host)?;
    host.set("loadModule", Func::from(load_module))?;
    ctx.globals().set("host", host)?;
    load_module(ctx.clone(), "main.js".to_owned())
}

/// The exports of a module in `src/web`. Runs no promise jobs, because a script may be running.
fn load_module(ctx: Ctx<'_>, file: String) -> Result<Object<'_>> {
    // Through an import, so that the engine evaluates each module once.
    let source = format!("export * from './{file}';");
    let (module, done) = Module::declare(ctx, IMPORTER, source)?.eval()?;
    done.result::<()>().ok_or(Error::WouldBlock)??;
    module.namespace()
}

/// Lets the platform import its own modules, and lets functions import `node:buffer`. Other imports
/// fail with an error that suggests a fix.
pub(super) fn allow_imports(runtime: &Runtime) {
    runtime.set_loader(Imports, Imports);
}

fn find_source(name: &str) -> Option<&'static str> {
    MODULES.iter().find(|(module, _)| *module == name).map(|(_, source)| *source)
}

/// Why an import cannot work, if a bundler would not help.
fn explain_missing_module(name: &str) -> Option<&'static str> {
    let extension = name.split('?').next()?.rsplit_once('.').map(|(_, extension)| extension);
    if name.starts_with("node:") {
        Some("the only Node.js module is node:buffer")
    } else if name.starts_with("cloudflare:") {
        Some("functions have no cloudflare: modules; env and ctx are arguments of the handler")
    } else if name == "__STATIC_CONTENT_MANIFEST" {
        Some("functions have no key-value store (KV); env.ASSETS fetches static files")
    } else if extension == Some("wasm") {
        Some("functions have no WebAssembly")
    } else {
        None
    }
}

struct Imports;

impl Resolver for Imports {
    fn resolve<'js>(
        &mut self,
        ctx: &Ctx<'js>,
        base: &str,
        name: &str,
        _attributes: Option<ImportAttributes<'js>>,
    ) -> Result<String> {
        if matches!(name, "node:buffer" | "buffer") {
            return Ok("web/buffer.js".to_owned());
        }
        if let Some(why) = explain_missing_module(name) {
            return Err(Exception::throw_type(ctx, &format!("cannot import {name:?}: {why}")));
        }
        let relative =
            name.strip_prefix("./").filter(|_| base == IMPORTER || find_source(base).is_some());
        relative.map(|name| format!("web/{name}")).ok_or_else(|| {
            let why = format!(
                "cannot import {name:?}: a function is one file. Bundle it first, for example with \
                 `npx esbuild {base} --bundle --format=esm`"
            );
            Exception::throw_type(ctx, &why)
        })
    }
}

impl Loader for Imports {
    fn load<'js>(
        &mut self,
        ctx: &Ctx<'js>,
        name: &str,
        _attributes: Option<ImportAttributes<'js>>,
    ) -> Result<Module<'js, Declared>> {
        Module::declare(
            ctx.clone(),
            name,
            find_source(name).ok_or_else(|| Error::new_loading(name))?,
        )
    }
}
