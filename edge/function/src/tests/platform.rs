//! The web platform, by a script that checks it from within.

use crate::call::{FunctionError, SourcePosition};
use crate::tests::world::{World, code, functions, generous, reply};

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
        let failure = crate::tests::world::failure(generous(), &source).await;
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
