//! The web platform, by a script that checks it from within.

use crate::call::{Failure, Place};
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

#[tokio::test]
async fn errors_in_code_have_their_place() {
    let functions = functions(generous());
    let rows = [
        ("export default {\n  fetch() { return 1 + ; }\n};", "SyntaxError", Some(2)),
        ("\n\nthrow new Error(\"no\");", "Error: no", Some(3)),
        ("const a = 1;", "the module needs `export default", None),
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
        assert_eq!(line, line.and(error.place).map(|Place { line, .. }| line), "{source}: {error}");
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
            matches!(&failure, Failure::Threw(why) if why.contains(want)),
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
