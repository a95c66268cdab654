//! Bodies that functions read and write in chunks.

use std::sync::Arc;
use std::time::Duration;

use crate::call::{FunctionBody, FunctionCode, FunctionError};
use crate::limits::Limits;
use crate::pool::FunctionPool;
use crate::stream::BodyStream;
use crate::tests::world::{World, code, failure, functions, generous, reply, request};

/// `/open` subscribes to events; any other path runs its body as a script, with `subscriber` and `count`.
const EVENTS: &str = r#"let subscriber, count = 0, pull = () => {};
    const cancelled = Promise.withResolvers(), bytes = (text) => new TextEncoder().encode(text);
    export default { async fetch(request) {
        if (!request.url.endsWith("/open")) return new Response(String(await eval(await request.text())));
        const source = { start(controller) { subscriber = controller; }, pull: () => pull(), cancel: cancelled.resolve };
        return new Response(new ReadableStream(source), { headers: { "content-type": "text/event-stream" } });
    } };"#;

struct Events(Arc<World>, FunctionPool, Arc<FunctionCode>);

impl Events {
    fn new(limits: Limits) -> Self {
        Self(World::echo(), functions(limits), code("shop", EVENTS))
    }

    async fn subscribe(&self) -> Result<BodyStream, FunctionError> {
        match self.0.call(&self.1, &self.2, request("GET http://a/open")).await.result?.body {
            FunctionBody::Stream(stream) => Ok(stream),
            other => panic!("{other:?}"),
        }
    }

    async fn run(&self, script: &str) -> String {
        self.0.answer(&self.1, &self.2, &format!("POST http://a/\n\n{script}")).await.2
    }
}

#[tokio::test]
async fn each_event_arrives_before_the_next_exists() {
    let events = Events::new(generous());
    let mut stream = events.subscribe().await.unwrap();
    for text in ["one", "two"] {
        events.run(&format!("subscriber.enqueue(bytes('{text}'))")).await;
        assert_eq!(stream.read_chunk().await, Ok(Some(text.into())));
    }
    events.run("subscriber.close()").await;
    assert_eq!(stream.read_chunk().await, Ok(None));
}

#[tokio::test]
async fn a_failed_stream_is_never_complete() {
    let events = Events::new(generous());
    let mut stream = events.subscribe().await.unwrap();
    events.run("subscriber.error(new RangeError('broken'))").await;
    assert!(stream.read_chunk().await.is_err());
    assert!(events.0.lines()[0].contains("a streamed body failed: RangeError: broken"));

    let early = "export default { fetch: () => new Response(new ReadableStream({ pull() { throw 'early'; } })) };";
    assert_eq!(failure(generous(), early).await, FunctionError::Threw("early".to_owned()));
}

#[tokio::test]
async fn a_slow_client_holds_the_script_back_and_cancels_it() {
    let events = Events::new(generous());
    events.run("pull = () => { count++; subscriber.enqueue(new Uint8Array(65536)); }").await;
    let mut stream = events.subscribe().await.unwrap();
    for read in 0..20 {
        let count: usize = events.run("count").await.parse().unwrap();
        assert!(count <= read + 5, "{count} chunks were created, and {read} read");
        assert_eq!(stream.read_chunk().await.unwrap().unwrap().len(), 65_536);
    }
    drop(stream);
    assert!(events.run("cancelled.promise").await.starts_with("AbortError"));
}

#[tokio::test]
async fn streams_have_their_own_limit_and_timeout() {
    let events = Events::new(Limits { max_waiting: 1, max_streams: 2, ..generous() });
    let _open = [events.subscribe().await.unwrap(), events.subscribe().await.unwrap()];
    assert!(events.subscribe().await.unwrap_err().to_string().contains("functions.max_streams"));
    assert_eq!(events.run("1 + 1").await, "2");

    let events = Events::new(Limits { stream_idle: Duration::from_millis(10), ..generous() });
    assert!(events.subscribe().await.unwrap().read_chunk().await.is_err());
    assert!(events.0.lines()[0].contains("functions.stream_timeout"));
}

#[tokio::test]
async fn streams_are_larger_than_the_memory_of_the_function() {
    let text = "0123456789abcdefg".repeat(1 << 19);
    let source = "export default { fetch: (request) => new Response(request.body.pipeThrough(new TransformStream())) };";
    let functions = functions(Limits { memory: 6 << 20, ..generous() });
    let asked = format!("POST http://a/\n\n{text}");
    assert!(World::echo().answer(&functions, &code("shop", source), &asked).await.2 == text);
}

#[tokio::test]
async fn html_is_rewritten_across_chunks() {
    let page = "<p><a href=x>é€</a><!--c--><i>gone</i></p>\n".repeat(6_000);
    let world = World::new(move |_| Ok(reply(&format!("200\n\n{page}"))));
    let source = r#"export default { async fetch(request) {
        return new HTMLRewriter()
            .on("a", { async element(a) { await null; a.setAttribute("href", "y"); }, text(text) { text.replace(text.text.toUpperCase()); } })
            .on("p", { element(p) { p.onEndTag((end) => { end.before("!"); }); }, comments(comment) { comment.remove(); } })
            .on("i", { element(i) { i.remove(); } })
            .onDocument({ end(end) { end.append("end"); } })
            .transform(await fetch(request));
    } };"#;
    let functions = functions(Limits { max_body: 1_000, memory: 8 << 20, ..generous() });
    let (_, _, body) = world.answer(&functions, &code("shop", source), "GET http://a/").await;
    assert!(body == "<p><a href=\"y\">É€</a>!</p>\n".repeat(6_000) + "end", "{:.200}", body);
}

#[tokio::test]
async fn an_old_stream_does_not_keep_other_functions_out() {
    let events = Events::new(Limits { max_running: 1, ..generous() });
    let _open = events.subscribe().await.unwrap();
    let other = code("other", "export default { fetch: () => new Response() };");
    let call = async || events.0.call(&events.1, &other, request("GET http://b/")).await.result;
    assert!(call().await.unwrap_err().to_string().contains("functions.max_running"));
    tokio::time::pause();
    tokio::time::advance(generous().timeout).await;
    tokio::time::resume();
    assert!(call().await.is_ok());
}
