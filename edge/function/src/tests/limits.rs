//! Scripts that do too much: each is stopped, and other sites notice nothing.

use std::time::Duration;

use crate::call::FunctionError;
use crate::limits::Limits;
use crate::tests::world::{World, code, failure, functions, generous, request};

/// Little for a request.
fn tight() -> Limits {
    Limits { turn: Duration::from_millis(30), cpu: Duration::from_millis(150), ..generous() }
}

/// Endless or far too long, in scripts and in functions of the engine.
const ENDLESS: [&str; 22] = [
    "for (;;);",
    "for (;;) try { for (;;); } catch {}",
    "try { for (;;); } finally { for (;;); }",
    "(function deeper() { for (;;) try { deeper(); } catch {} })()",
    "[].reverse.call({ length: 2 ** 53 - 1 })",
    "[].indexOf.call({ length: 2 ** 53 - 1 }, 1)",
    "Array.prototype.lastIndexOf.call({ length: 2 ** 53 - 1 }, 1)",
    "[].includes.call(new Proxy({ length: 2 ** 50 }, { get: () => 2 ** 50 }), 1)",
    "/^(a+)+$/.test('a'.repeat(40) + 'b')",
    "/(x+x+)+y/.exec('x'.repeat(40))",
    "'a'.repeat(2 ** 20).replace(/a*?b/g, '')",
    "(async () => { for (;;) await null; })()",
    "(function again() { return Promise.resolve().then(again); })()",
    "(function twice() { queueMicrotask(twice); queueMicrotask(() => {}); })()",
    "[...(function* () { for (;;) yield* []; })()]",
    "new Array(1e6).fill(0).map((_, n) => n % 7).sort(() => { for (;;); })",
    "({ toString() { for (;;); } }) + ''",
    "JSON.stringify({ toJSON() { for (;;); } })",
    "new Proxy({}, { has() { for (;;); } }).a in {} || 'a' in new Proxy({}, { has() { for (;;); } })",
    "Array.from({ length: 2 ** 32 - 1 }, () => 0)",
    "setTimeout(() => { for (;;); }, 0)",
    "(async () => { for (;;) try { await fetch('http://shop.example/'); } catch {} })()",
];

#[tokio::test]
async fn endless_scripts_are_stopped_and_neighbours_are_not() {
    let (world, functions) = (World::echo(), functions(tight()));
    let neighbour =
        code("neighbour", "export default { fetch(request) { return fetch(request); } };");
    for script in ENDLESS {
        let source = format!(
            "export default {{ async fetch() {{ {script}; await new Promise(() => {{}}); }} }};"
        );
        let endless = code("endless", &source);
        let (stopped, answered) = tokio::join!(
            world.call(&functions, &endless, request("GET http://endless.example/")),
            world.call(&functions, &neighbour, request("GET http://neighbour.example/")),
        );
        let failure = stopped.result.expect_err(script);
        let is_right =
            matches!(failure, FunctionError::TimedOut(_) | FunctionError::OutOfMemory(_));
        assert!(is_right, "{script}: {}: {failure}", failure.label());
        assert!(answered.result.is_ok(), "beside {script}: {answered:?}");
    }
}

#[tokio::test]
async fn memory_is_limited() {
    let greedy = [
        "const all = []; for (;;) all.push(new Array(1000).fill({}));",
        "let text = 'a'; for (;;) { text += text + 'b'; text.charCodeAt(0); }",
        "new Uint8Array(2 ** 30);",
        "const map = new Map(); for (let n = 0; ; n++) map.set(n, { n });",
        "'a'.repeat(2 ** 29);",
        "const all = []; for (;;) all.push(new TextEncoder().encode('a'.repeat(2 ** 20)));",
    ];
    for script in greedy {
        let source =
            format!("export default {{ async fetch() {{ {script} return new Response(); }} }};");
        let failure = failure(generous(), &source).await;
        assert!(
            matches!(failure, FunctionError::OutOfMemory(_)),
            "{script}: {}: {failure}",
            failure.label()
        );
    }
}

#[tokio::test]
async fn recursion_has_an_end_that_can_be_caught() {
    let source = "function deeper(n) { return 1 + deeper(n + 1); }
        export default { fetch() {
            try { return new Response(String(deeper(0))); } catch (error) { return new Response(error.name); }
        } };";
    let (world, functions, code) = (World::echo(), functions(generous()), code("shop", source));
    let (_, _, body) = world.answer(&functions, &code, "GET http://shop.example/").await;
    assert!(["RangeError", "InternalError"].contains(&body.as_str()), "{body}");
    let nested = "const list = '['.repeat(1e6); export default { fetch() { return Response.json(JSON.parse(list)); } };";
    let failure = failure(generous(), nested).await;
    assert!(matches!(failure, FunctionError::Threw(_)), "{failure:?}");
}

#[tokio::test]
async fn bodies_fetches_and_time_are_limited() {
    let limits = Limits { max_body: 1_000, max_fetches: 2, ..generous() };
    let rows = [
        ("return new Response('a'.repeat(1001));", "bodies of at most 1000 bytes"),
        ("return new Response(await request.text());", "more than 1000 bytes"),
        (
            "for (let n = 0; n < 3; n++) await fetch('http://shop.example/');",
            "may fetch at most 2 times",
        ),
    ];
    for (script, want) in rows {
        let source = format!("export default {{ async fetch(request) {{ {script} }} }};");
        let (world, functions) = (World::echo(), functions(limits.clone()));
        let asked = format!("POST http://shop.example/\n\n{}", "b".repeat(1_001));
        let outcome = world.call(&functions, &code("shop", &source), request(&asked)).await;
        let failure = outcome.result.unwrap_err();
        assert!(
            matches!(&failure, FunctionError::Threw(why) if why.contains(want)),
            "{script}: {failure:?}"
        );
    }
    let passed = "export default { fetch(request) { return new Response(request.body); } };";
    let (world, functions) = (World::echo(), functions(limits));
    let asked = format!("POST http://shop.example/\n\n{}", "b".repeat(1_001));
    let (_, _, body) = world.answer(&functions, &code("shop", passed), &asked).await;
    assert_eq!(body.len(), 1_001, "a body that is passed on has no limit");

    let slow =
        "export default { async fetch() { await new Promise((done) => setTimeout(done, 1e9)); } };";
    let brief = Limits { timeout: Duration::from_secs(5), ..generous() };
    let failure = failure(brief, slow).await;
    assert!(
        matches!(failure, FunctionError::TimedOut("it took too long (functions.time)")),
        "{failure:?}"
    );
}

#[tokio::test]
async fn a_function_that_uses_its_share_has_to_wait() {
    let busy = "export default { fetch() { return new Response(); } };";
    let limits = Limits { cpu_share: 1e-6, ..generous() }; // loading alone uses it up for hours
    let (world, functions, busy) = (World::echo(), functions(limits), code("busy", busy));
    let outcome = world.call(&functions, &busy, request("GET http://busy.example/")).await;
    assert!(outcome.result.unwrap_err().to_string().contains("functions.share"));
}

#[tokio::test]
async fn more_functions_than_processes_take_turns() {
    let limits = Limits { max_running: 2, ..generous() };
    let (world, functions) = (World::echo(), functions(limits));
    for round in 0..2 {
        for name in ["a", "b", "c"] {
            let source = format!(
                "let n = 0; export default {{ fetch() {{ return new Response(`{name}${{n++}}`); }} }};"
            );
            let (_, _, body) =
                world.answer(&functions, &code(name, &source), "GET http://shop.example/").await;
            assert_eq!(body, format!("{name}0"), "in round {round}, it began again");
        }
    }
}

#[tokio::test]
async fn the_time_of_the_shortest_call_is_counted() {
    let (world, functions) = (World::echo(), functions(generous()));
    let code = code("shop", "export default { fetch() { return new Response(); } };");
    let outcome = world.call(&functions, &code, request("GET http://shop.example/")).await;
    assert!(outcome.result.is_ok() && outcome.cost.cpu > Duration::ZERO, "{outcome:?}");
}

/// If each `test` scanned the text, this would take many minutes of CPU time.
#[tokio::test]
async fn anchored_patterns_do_not_scan_the_text() {
    let source = r"export default { fetch() {
        const text = 'a'.repeat(1e6) + '\nb', anchored = /^(?:b|c)|^[|]/, start = /^a/;
        for (let n = 0; n < 5e4; n++) anchored.test(text);
        const patterns = [anchored, start, start, /^c|b/, /^[(]|b/, /^\(|b/, /^[\]]|b/, /^b/m];
        return new Response(patterns.map((pattern) => pattern.exec(text)?.index % 10).join());
    } };";
    let (functions, code) = (functions(generous()), code("shop", source));
    let (_, _, body) = World::echo().answer(&functions, &code, "GET http://a/").await;
    assert_eq!(body, "NaN,0,0,1,1,1,1,1");
}

#[tokio::test]
async fn code_that_does_not_fit_names_the_limit() {
    let functions = functions(Limits { memory: 4 << 20, ..generous() });
    for source in ["(x) => x;".repeat(50_000), "new Uint8Array(2 ** 30);".to_owned()] {
        let error = functions.check(&code("shop", &source)).await.unwrap_err();
        assert!(error.message.contains("functions.memory"), "{error}");
    }
}
