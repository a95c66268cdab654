//! Batches, pauses, and responses that skip the script.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::limits::Limits;
use crate::tests::world::{World, code, functions, generous, request};

/// With a turn of no length, each loop is paused and each batch is cut after its first task.
#[tokio::test]
async fn each_request_runs_once_and_gets_its_own_response() {
    let source = "let begun = 0; export default { async fetch(request) {
        if (request.url.endsWith('/count')) return new Response(String(begun));
        begun++;
        for (let n = 0; n < 2e4; n++);
        const text = await (await fetch(request.url)).text();
        console.log(text);
        return new Response(text);
    } };";
    for turn in [Duration::ZERO, Duration::from_millis(2), Duration::from_secs(20)] {
        let functions = Arc::new(functions(Limits { turn, ..generous() }));
        let (code, mut clients) = (code("shop", source), JoinSet::new());
        for number in 0..100 {
            let (functions, code) = (Arc::clone(&functions), Arc::clone(&code));
            clients.spawn(async move {
                let (world, asked) = (World::echo(), format!("GET http://a/{number}"));
                assert_eq!(world.answer(&functions, &code, &asked).await.2, asked);
                assert_eq!(world.lines(), [format!("info: {asked}")]);
                assert_eq!(world.asked(), [asked]);
            });
        }
        clients.join_all().await;
        assert_eq!(World::echo().answer(&functions, &code, "GET http://a/count").await.2, "100");
    }
}

#[tokio::test]
async fn work_after_a_response_is_resumed_by_another_request() {
    let source = "const { promise, resolve } = Promise.withResolvers(); let chain = promise;
        export default { async fetch(request, env, ctx) {
            if (request.url.endsWith('/ended')) chain = chain.then(() => {});
            else if (request.url.endsWith('/held')) ctx.waitUntil(chain = chain.then(() => fetch('http://a/late')));
            else { resolve(); await chain; }
            return new Response('done');
        } };";
    let (functions, code) = (functions(generous()), code("shop", source));
    let mut worlds = Vec::new();
    for path in ["ended", "ended", "held", "last"] {
        let world = World::echo();
        assert_eq!(
            world.answer(&functions, &code, &format!("GET http://a/{path}")).await.2,
            "done"
        );
        worlds.push(world);
    }
    let fetches: Vec<_> = worlds.iter().map(|world| world.asked().len()).collect();
    assert_eq!(fetches, [0, 0, 1, 0]);
}

#[tokio::test]
async fn a_fetch_skips_the_script_only_if_nothing_else_waits_for_it() {
    let rows = [
        ("() => get()", true),
        ("async () => get()", true),
        ("async () => mark(await get())", false),
        ("() => get().then(mark)", false),
        ("() => { get().then(mark); return last; }", false),
        ("async () => { get().then(mark); return last; }", false),
        ("() => { (async () => { await get(); })(); return last; }", false),
        ("async () => mark(await (async () => get())())", false),
        ("async () => ({ then(resolve) { get().then(mark).then(resolve); } })", false),
        ("async () => ({ async then(resolve) { resolve(mark(await get())); } })", false),
        ("async () => { queueMicrotask(() => last.then(mark)); return get(); }", false),
        ("() => { setTimeout(() => {}); return get(); }", false),
        ("(ctx) => { ctx.passThroughOnException(); return get(); }", false),
    ];
    for (handler, is_skipped) in rows {
        let source = format!(
            "let last; export default {{ fetch(request, env, ctx) {{
                if (last) return last.then(() => new Response('false'), () => new Response('true'));
                const get = () => last = fetch(request);
                const mark = (response) => {{ response.headers.set('x-mark', '1'); return response; }};
                return ({handler})(ctx);
            }} }};"
        );
        let (world, functions, code) = (World::echo(), functions(generous()), code("a", &source));
        let (_, headers, body) = world.answer(&functions, &code, "GET http://a/").await;
        assert_eq!(body, "GET http://a/", "{handler}");
        assert_eq!(headers.contains_key("x-mark"), handler.contains("mark"), "{handler}");
        let skipped = world.answer(&functions, &code, "GET http://a/").await.2;
        assert_eq!(skipped, is_skipped.to_string(), "{handler}");
    }
}

#[tokio::test]
async fn nothing_fails_silently() {
    let rows = [
        ("console.log('loaded')", "", "info: loaded"),
        ("setTimeout(() => {})", "", "while the module loads"),
        ("", "Promise.reject(new Error('lost'))", "Error: lost"),
        ("", "queueMicrotask(() => { throw new Error('job'); })", "Error: job"),
        ("", "setTimeout(() => { throw new Error('timer'); })", "Error: timer"),
        (
            "",
            "ctx.waitUntil(fetch(request).then(() => { throw new Error('late'); }))",
            "Error: late",
        ),
        ("", "setTimeout(() => { for (;;); })", "functions.cpu"),
        ("", "for (let n = 0; n < 101; n++) setTimeout(() => {})", "pending operations"),
        ("", "new Request(request, { integrity: 'x' })", "integrity is not supported"),
        ("", "Promise.reject(1).catch(() => console.log('handled \\ud800'))", "info: handled"),
    ];
    for (module, handler, want) in rows {
        let source = format!(
            "{module}; export default {{ fetch(request, env, ctx) {{ {handler}; return new Response(); }} }};"
        );
        let (turn, cpu) = (Duration::from_millis(50), Duration::from_millis(500));
        let (world, functions) = (World::echo(), functions(Limits { turn, cpu, ..generous() }));
        let outcome = world.call(&functions, &code("a", &source), request("GET http://a/")).await;
        assert!(outcome.result.is_ok(), "{source}: {outcome:?}");
        functions.finish().await;
        let lines = world.lines();
        assert!(matches!(&lines[..], [line] if line.contains(want)), "{source}: {lines:?}");
    }
}

/// Otherwise the only slot would be taken until `time` is over, which is logged.
#[tokio::test]
async fn a_timeout_signal_ends_with_its_request() {
    let source = "export default { fetch: (request) => fetch(request, { signal: AbortSignal.timeout(1e9) }) };";
    let (world, functions) = (World::echo(), functions(Limits { max_waiting: 1, ..generous() }));
    for _ in 0..2 {
        world.answer(&functions, &code("a", source), "GET http://a/").await;
    }
    functions.finish().await;
    assert_eq!(world.lines(), [""; 0]);
}
