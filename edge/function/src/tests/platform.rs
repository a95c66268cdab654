//! The web platform, by a script that checks it from within.

use crate::call::{FunctionError, SourcePosition};
use crate::tests::world::{World, code, failure, functions, generous, reply};

#[tokio::test]
async fn the_web_platform_is_as_documented() {
    let world = World::new(|call| match call.url.as_str() {
        "http://shop.example/moved" => Ok(reply("302 location:/there\n\nmoved")),
        "http://shop.example/there" => Ok(reply(
            "200 content-type:text/plain x-a:1 x-a:2 set-cookie:a=1 set-cookie:b=2\n\nthere, é",
        )),
        "http://shop.example/none" => Ok(reply("204")),
        _ => Err("no site has this host".to_owned()),
    });
    let (functions, code) = (functions(generous()), code("shop", include_str!("platform.js")));
    let asked =
        "POST http://shop.example/form?x=1 content-type:application/json x-b:2\n\n{\"text\":\"é\"}";
    let (_, _, wrong) = world.answer(&functions, &code, asked).await;
    assert_eq!(wrong, "", "in platform.js");
}

/// Completes a script in `platform/`, which defines `run`. The response lists what was wrong.
const HARNESS: &str = r#"
    const wrong = [];
    function expect(claim, ...values) {
        const [got, want] = values.map((value) => JSON.stringify(value));
        if (got !== want) wrong.push(`${claim}: ${got}, not ${want}`);
    }
    function bytes(text) { return new TextEncoder().encode(text); }
    async function failureOf(act) { try { await act(); } catch (error) { return error.name; } }
    export default { async fetch() { await run(); return new Response(wrong.join("\n")); } };"#;

/// The failed expectations of `script`, and its log.
async fn run_script(script: &str) -> String {
    let (world, code) = (World::echo(), code("shop", &format!("{script}{HARNESS}")));
    let (_, _, wrong) =
        world.answer(&functions(generous()), &code, "GET http://shop.example/").await;
    wrong + &world.lines().join("\n")
}

#[tokio::test]
async fn streams_have_backpressure() {
    assert_eq!(run_script(include_str!("platform/streams.js")).await, "");
}

#[tokio::test]
async fn crypto_works_in_the_sandbox() {
    assert_eq!(run_script(include_str!("platform/crypto.js")).await, "");
}

#[tokio::test]
async fn globals_load_on_first_use() {
    assert_eq!(run_script(include_str!("platform/globals.js")).await, "");
}

#[tokio::test]
async fn html_rewriter_agrees_with_workerd() {
    assert_eq!(run_script(include_str!("platform/html.js")).await, "");
}

#[tokio::test]
async fn ignored_locales_cause_one_warning() {
    let calls = [
        "(1).toLocaleString('de')",
        "1n.toLocaleString('de')",
        "[1].toLocaleString('de')",
        "new Uint8Array(1).toLocaleString('de')",
        "new Date(0).toLocaleString(undefined, { timeZone: 'Asia/Tokyo' })",
        "new Date(0).toLocaleDateString('de')",
        "new Date(0).toLocaleTimeString('de')",
        "'I'.toLocaleLowerCase('tr')",
        "'i'.toLocaleUpperCase('tr')",
        "'a'.localeCompare('b', undefined, { numeric: true })",
    ];
    for call in calls {
        let log = run_script(&format!("function run() {{ {call}; {call}; }}")).await;
        assert!(log.starts_with("warn: ") && log.contains("ignore the locale"), "{call}: {log}");
        assert_eq!(log.lines().count(), 1, "{call}: {log}");
    }
    let plain = "const run = () => expect('results', [(1).toLocaleString(), 'a'.localeCompare('b')], ['1', -1]);";
    assert_eq!(run_script(plain).await, "");
}

#[tokio::test]
async fn errors_name_the_missing_feature() {
    let functions = functions(generous());
    let at_load = [
        ("import { env } from 'cloudflare:workers';", "have no cloudflare: modules"),
        ("import code from './a.wasm?module';", "have no WebAssembly"),
        ("import files from '__STATIC_CONTENT_MANIFEST';", "have no key-value store"),
        ("new WebAssembly.Memory({});", "have no WebAssembly"),
        ("new globalThis.Intl.NumberFormat();", "have no Intl"),
    ];
    for (source, want) in at_load {
        let message = functions.check(&code("shop", source)).await.unwrap_err().message;
        assert!(message.contains(want) && !message.contains("undle"), "{source}: {message}");
    }
    let in_handler = [
        ("Intl.DateTimeFormat()", Some("have no Intl")),
        ("env.PAGES.get('a')", Some("env has no PAGES; functions have no key-value store")),
        ("PAGES.get('a')", Some("have no key-value store")),
        ("request.nothing.get(env.GREETING)", None),
    ];
    for (call, want) in in_handler {
        let source = format!("export default {{ fetch: (request, env) => {call} }};");
        let message = failure(generous(), &source).await.to_string();
        assert_eq!(message.contains(want.unwrap_or("have no")), want.is_some(), "{message}");
    }
}

#[tokio::test]
async fn listeners_respond_pass_or_fail() {
    let rows = [
        ("(event) => event.respondWith(new Response(GREETING))", Ok("hello")),
        (
            "{ handleEvent(event) { event.respondWith(fetch(event.request)); } }",
            Ok("GET http://a/"),
        ),
        ("(event) => event.waitUntil(null)", Ok("GET http://a/")),
        ("async () => { await null; }", Ok("GET http://a/")),
        ("(event) => { event.passThroughOnException(); throw 'no'; }", Ok("GET http://a/")),
        ("() => { throw 'denied'; }", Err("denied")),
        ("async () => { throw 'denied'; }", Err("denied")),
        (
            "async (event) => { await null; event.respondWith(new Response()); }",
            Err("once, before"),
        ),
        ("(event) => { event.respondWith(new Response()); event.respondWith(1); }", Err("once")),
        ("(event) => event.respondWith(undefined)", Err("returned no Response")),
    ];
    for (listener, want) in rows {
        let source = format!(
            "let count = 0; addEventListener('fetch', () => {{ count++; }});
             addEventListener('fetch', {listener});
             addEventListener('fetch', () => console.log('last', count));"
        );
        match want {
            Err(want) => {
                let message = failure(generous(), &source).await.to_string();
                assert!(message.contains(want), "{listener}: {message}");
            }
            Ok(want) => {
                let world = World::echo();
                let code = code("shop", &source);
                let answer = world.answer(&functions(generous()), &code, "GET http://a/").await;
                assert_eq!(answer.2, want, "{listener}");
                let is_final = listener.contains("respondWith") || listener.contains("throw");
                assert_eq!(world.lines() == ["info: last 1"], !is_final, "{listener}");
            }
        }
    }
}

#[tokio::test]
async fn failed_expectations_and_logs_are_reported() {
    assert_eq!(run_script("const run = () => expect('a', 1, 2);").await, "a: 1, not 2");
    let script = "function run() { console.log('%s /%c3 %d', 'a', 1.5, 2); reportError('b'); }";
    assert_eq!(run_script(script).await, "info: a /%c3 1 2\nerror: uncaught: b");
}

#[tokio::test]
async fn errors_in_code_have_their_place() {
    let functions = functions(generous());
    let rows = [
        ("export default {\n  fetch() { return 1 + ; }\n};", "SyntaxError", Some(2)),
        ("\n\nthrow new Error(\"no\");", "Error: no", Some(3)),
        ("const a = 1;", "the module needs `export default", None),
        ("import \"node:fs\";", "the only Node.js module is node:buffer", None),
        ("import x from \"lodash\";", "a function is one file. Bundle it first", None),
        (
            "await fetch(\"http://a.example/\");\nexport default { fetch() {} };",
            "it awaits something while it loads",
            None,
        ),
    ];
    for (source, want, line) in rows {
        let error = functions.check(&code("shop", source)).await.unwrap_err();
        assert!(error.message.contains(want), "{source}: {error}");
        assert_eq!(
            line,
            line.and(error.position).map(|SourcePosition { line, .. }| line),
            "{source}: {error}"
        );
    }
    assert_eq!(functions.check(&code("shop", "export default { fetch() {} };")).await, Ok(()));
}

#[tokio::test]
async fn what_a_function_throws_is_told() {
    let rows = [
        ("fetch() { return undefinedThing.a; }", "ReferenceError: undefinedThing is not defined"),
        ("fetch() { return \"text\"; }", "returned no Response, but: text"),
        ("async fetch() { await null; throw new TypeError(\"later\"); }", "TypeError: later"),
        ("fetch() { return new Promise(() => {}); }", "has nothing left to wait for"),
        (
            "async fetch() { const one = new Response(\"a\"); await one.text(); return new Response(one.body); }",
            "was read before",
        ),
    ];
    for (handler, want) in rows {
        let source = format!("export default {{ {handler} }};");
        let failure = failure(generous(), &source).await;
        assert!(
            matches!(&failure, FunctionError::Threw(why) if why.contains(want)),
            "{handler}: {failure:?}"
        );
    }
}

#[tokio::test]
async fn a_function_says_what_it_likes() {
    let source = r#"export default { fetch(request, env) {
        console.log("plain", { a: [1, "b"], c: new Map([["d", null]]) });
        console.error(new RangeError("far"));
        for (let n = 0; n < 200; n++) console.debug(n);
        return new Response();
    } };"#;
    let (world, functions, code) = (World::echo(), functions(generous()), code("shop", source));
    world.answer(&functions, &code, "GET http://shop.example/").await;
    let lines = world.lines();
    assert_eq!(lines[0], "info: plain {a: [1, \"b\"], c: Map {\"d\" => null}}");
    assert!(
        lines[1].starts_with("error: RangeError: far\n    at fetch (shop.js:3"),
        "{}",
        lines[1]
    );
    assert_eq!((lines.len(), lines[100].contains("may log 100 lines")), (101, true));
}

#[tokio::test]
async fn who_fails_may_ask_for_the_original() {
    let source = "export default { fetch(request, env, ctx) { ctx.passThroughOnException(); throw new Error(\"no\"); } };";
    let (world, functions, code) = (World::echo(), functions(generous()), code("shop", source));
    let (_, _, body) = world.answer(&functions, &code, "GET http://shop.example/a").await;
    assert_eq!(
        (body.as_str(), world.lines()[0].contains("Error: no")),
        ("GET http://shop.example/a", true)
    );
}
