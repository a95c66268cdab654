//! Functions as people know them: written after the public documentation of platforms that run the same form.

use crate::call::FunctionBody;
use crate::tests::world::{World, code, functions, generous, reply};

#[tokio::test]
async fn redirects_by_a_map_and_by_country() {
    let source = r#"
        const moved = new Map([["/bulk1", "https://shop.example/redirect2"], ["/bulk2", "https://shop.example/redirect3"]]);
        export default {
          async fetch(request) {
            const url = new URL(request.url);
            const location = moved.get(url.pathname);
            if (location) return Response.redirect(location, 301);
            if (url.hostname === "old.example") {
              url.hostname = "new.example";
              return Response.redirect(url, 308);
            }
            if (request.cf.country === "NL" && url.pathname === "/") return Response.redirect("https://shop.example/nl/");
            return fetch(request);
          },
        };"#;
    let (world, functions, code) = (World::echo(), functions(generous()), code("shop", source));
    let rows = [
        ("GET http://shop.example/bulk2", 301, "https://shop.example/redirect3"),
        ("GET http://old.example/a?b=c", 308, "http://new.example/a?b=c"),
        ("GET http://shop.example/", 302, "https://shop.example/nl/"),
    ];
    for (asked, status, location) in rows {
        let (got, headers, _) = world.answer(&functions, &code, asked).await;
        assert_eq!(
            (got.as_u16(), headers["location"].to_str().unwrap()),
            (status, location),
            "{asked}"
        );
    }
    let (_, headers, body) = world.answer(&functions, &code, "GET http://shop.example/other").await;
    assert_eq!(
        (&headers["x-from"], body.as_str()),
        (&"origin".parse().unwrap(), "GET http://shop.example/other")
    );
    assert_eq!(world.asked(), ["GET http://shop.example/other"], "redirects ask for nothing");
}

#[tokio::test]
async fn fields_are_changed_on_the_way_there_and_back() {
    let source = r#"
        export default {
          async fetch(request, env) {
            const asked = new Request(request);
            asked.headers.set("x-greeting", env.GREETING);
            asked.headers.delete("x-unwanted");
            const found = await fetch(asked);
            const response = new Response(found.body, found);
            response.headers.append("x-seen", "by a function");
            response.headers.delete("x-from");
            response.headers.set("content-security-policy", "default-src 'self'");
            return response;
          },
        };"#;
    let (world, functions, code) = (World::echo(), functions(generous()), code("shop", source));
    let asked = "POST http://shop.example/a x-unwanted:1 accept:text/html\n\nbody";
    let (_, headers, body) = world.answer(&functions, &code, asked).await;
    assert_eq!(
        (&headers["x-seen"], headers.get("x-from")),
        (&"by a function".parse().unwrap(), None)
    );
    assert_eq!(body, "POST http://shop.example/a");
    assert_eq!(world.asked(), ["POST http://shop.example/a body"], "the body is passed on");
    let sent = ["x-greeting", "x-unwanted", "accept"].map(|name| world.sent(name));
    assert_eq!(sent, [Some("hello".to_owned()), None, Some("text/html".to_owned())]);
}

#[tokio::test]
async fn passwords_are_asked_for() {
    let source = r#"
        const encoder = new TextEncoder();
        function same(a, b) {
          const [x, y] = [encoder.encode(a), encoder.encode(b)];
          return x.byteLength === y.byteLength && crypto.subtle.timingSafeEqual(x, y);
        }
        export default {
          async fetch(request, env) {
            const [scheme, encoded] = (request.headers.get("Authorization") ?? "").split(" ");
            const [user, ...rest] = scheme === "Basic" ? atob(encoded).split(":") : [];
            if (user !== "admin" || !same(rest.join(":"), env.SECRET)) {
              return new Response("You need to login.", { status: 401, headers: { "WWW-Authenticate": 'Basic realm="my scope", charset="UTF-8"' } });
            }
            return new Response("welcome", { headers: { "Cache-Control": "no-store" } });
          },
        };"#;
    let (world, functions, code) = (World::echo(), functions(generous()), code("shop", source));
    let rows = [("", 401), ("YWRtaW46aHVudGVyMw==", 401), ("YWRtaW46aHVudGVyMg==", 200)];
    for (credentials, status) in rows {
        let mut call = crate::tests::world::request("GET http://shop.example/admin");
        if !credentials.is_empty() {
            call.headers.insert("authorization", format!("Basic {credentials}").parse().unwrap());
        }
        let reply = world.call(&functions, &code, call).await.result.unwrap();
        assert_eq!(reply.status.as_u16(), status, "{credentials}");
    }
}

#[tokio::test]
async fn signed_urls_are_made_and_checked() {
    let source = r#"
        const EXPIRY = 60;
        const encoder = new TextEncoder();
        export default {
          async fetch(request, env) {
            const key = await crypto.subtle.importKey("raw", encoder.encode(env.SECRET), { name: "HMAC", hash: "SHA-256" }, false, ["sign", "verify"]);
            const url = new URL(request.url);
            if (url.pathname.startsWith("/generate/")) {
              url.pathname = url.pathname.replace("/generate/", "/");
              const timestamp = Math.floor(Date.now() / 1000);
              const mac = await crypto.subtle.sign("HMAC", key, encoder.encode(`${url.pathname}${timestamp}`));
              url.searchParams.set("verify", `${timestamp}-${btoa(String.fromCharCode(...new Uint8Array(mac)))}`);
              return new Response(url);
            }
            if (!url.searchParams.has("verify")) return new Response("Missing query parameter", { status: 403 });
            const [timestamp, mac] = url.searchParams.get("verify").split("-");
            const bytes = Uint8Array.from(atob(mac), (one) => one.charCodeAt(0));
            const fits = await crypto.subtle.verify("HMAC", key, bytes, encoder.encode(`${url.pathname}${timestamp}`));
            if (!fits || Date.now() / 1000 > Number(timestamp) + EXPIRY) return new Response("Invalid", { status: 403 });
            return fetch(new URL(url.pathname, "https://origin.example"), request);
          },
        };"#;
    let (world, functions, code) = (World::echo(), functions(generous()), code("shop", source));
    let (_, _, signed) =
        world.answer(&functions, &code, "GET http://shop.example/generate/film.mp4").await;
    let (status, _, body) = world.answer(&functions, &code, &format!("GET {signed}")).await;
    assert_eq!((status.as_u16(), body.as_str()), (200, "GET https://origin.example/film.mp4"));
    for other in [
        signed.replace("film", "filn"),
        signed.replace("verify=1", "verify=2"),
        "http://shop.example/film.mp4".to_owned(),
    ] {
        let (status, ..) = world.answer(&functions, &code, &format!("GET {other}")).await;
        assert_eq!(status.as_u16(), 403, "{other}");
    }
}

#[tokio::test]
async fn a_client_stays_in_its_group() {
    let source = r#"
        const NAME = "myExampleWorkersABTest";
        export default {
          async fetch(req) {
            const url = new URL(req.url);
            if (url.pathname.startsWith("/control") || url.pathname.startsWith("/test")) return fetch(req);
            const cookie = req.headers.get("cookie");
            if (cookie && cookie.includes(`${NAME}=control`)) url.pathname = "/control" + url.pathname;
            else if (cookie && cookie.includes(`${NAME}=test`)) url.pathname = "/test" + url.pathname;
            else {
              const group = Math.random() < 0.5 ? "test" : "control";
              url.pathname = `/${group}${url.pathname}`;
              let res = await fetch(url);
              res = new Response(res.body, res);
              res.headers.append("Set-Cookie", `${NAME}=${group}; path=/`);
              return res;
            }
            return fetch(url);
          },
        };"#;
    let (world, functions, code) = (World::echo(), functions(generous()), code("shop", source));
    let (_, headers, body) = world.answer(&functions, &code, "GET http://shop.example/a").await;
    let group =
        headers["set-cookie"].to_str().unwrap().split(['=', ';']).nth(1).unwrap().to_owned();
    assert_eq!(body, format!("GET http://shop.example/{group}/a"));
    for _ in 0..5 {
        let asked = format!("GET http://shop.example/a cookie:myExampleWorkersABTest={group}");
        let (_, headers, again) = world.answer(&functions, &code, &asked).await;
        assert_eq!((again, headers.get("set-cookie")), (body.clone(), None));
    }
}

#[tokio::test]
async fn requests_of_a_kind_get_one_address() {
    let source = r#"
        export default {
          async fetch(request) {
            const url = new URL(request.url);
            for (const name of [...url.searchParams.keys()]) if (name.startsWith("utm_")) url.searchParams.delete(name);
            url.searchParams.sort();
            const device = /Mobile/.test(request.headers.get("user-agent") ?? "") ? "phone" : "desktop";
            const asked = new Request(url, request);
            asked.headers.set("x-device", device);
            const cache = caches.default;
            let response = await cache.match(asked);
            if (!response) {
              response = await fetch(asked);
              await cache.put(asked, response.clone());
            }
            return response;
          },
        };"#;
    let (world, functions, code) = (World::echo(), functions(generous()), code("shop", source));
    let rows = [
        ("b=2&utm_source=x&a=1", "origin"),
        ("a=1&b=2", "cache"),
        ("utm_medium=y&a=1&b=2", "cache"),
    ];
    for (query, source) in rows {
        let asked = format!("GET http://shop.example/list?{query} user-agent:Mobile");
        let (_, headers, body) = world.answer(&functions, &code, &asked).await;
        assert_eq!(body, "GET http://shop.example/list?a=1&b=2");
        assert_eq!(headers["x-from"], source, "{query}");
    }
    assert_eq!(world.asked(), ["GET http://shop.example/list?a=1&b=2"]);
    assert_eq!(world.sent("x-device").unwrap(), "phone");
}

#[tokio::test]
async fn several_answers_become_one() {
    let source = r#"
        export default {
          async fetch() {
            const hosts = ["a", "b", "c"].map((name) => `https://${name}.example/stock`);
            const results = await Promise.all(hosts.map(async (url) => {
              const response = await fetch(url, { headers: { accept: "application/json" } });
              return response.ok ? (await response.json()).count : 0;
            }));
            return Response.json({ total: results.reduce((a, b) => a + b) });
          },
        };"#;
    let world = World::new(|call| match call.url.as_str() {
        "https://a.example/stock" => Ok(reply("200\n\n{\"count\":30}")),
        "https://b.example/stock" => Ok(reply("200\n\n{\"count\":12}")),
        _ => Ok(reply("503\n\nbusy")),
    });
    let (functions, code) = (functions(generous()), code("shop", source));
    let (_, headers, body) = world.answer(&functions, &code, "GET http://shop.example/").await;
    assert_eq!(
        (&headers["content-type"], body.as_str()),
        (&"application/json".parse().unwrap(), "{\"total\":42}")
    );
    assert_eq!(world.asked().len(), 3);
}

#[tokio::test]
async fn links_in_pages_are_rewritten() {
    let source = r#"
        class AttributeRewriter {
          constructor(name) { this.name = name; }
          element(element) {
            const value = element.getAttribute(this.name);
            if (value) element.setAttribute(this.name, value.replace("old.example", "new.example"));
          }
        }
        const rewriter = new HTMLRewriter().on("a", new AttributeRewriter("href")).on("img", new AttributeRewriter("src"))
          .on("title", { text(text) { if (text.lastInTextNode) text.after(" of <all>"); } })
          .onDocument({ comments(comment) { comment.remove(); }, end(end) { end.append("<!--end-->", { html: true }); } });
        export default {
          async fetch(request) {
            const res = await fetch(request);
            return res.headers.get("Content-Type").startsWith("text/html") ? rewriter.transform(res) : res;
          },
        };"#;
    let page = "<title>Shop</title><!-- secret --><a href=\"http://old.example/a\">a</a><img src=old.example/b>";
    let world = World::new(move |_| {
        Ok(reply(&format!("200 content-type:text/html content-length:7\n\n{page}")))
    });
    let (functions, code) = (functions(generous()), code("shop", source));
    let (_, headers, body) = world.answer(&functions, &code, "GET http://shop.example/").await;
    let want = "<title>Shop of &lt;all&gt;</title><a href=\"http://new.example/a\">a</a><img src=\"new.example/b\"><!--end-->";
    assert_eq!((body.as_str(), headers.get("content-length")), (want, None));
}

#[tokio::test]
async fn work_goes_on_after_the_answer() {
    let source = r#"
        let config;
        export default {
          async fetch(request, env, ctx) {
            config ??= fetch("https://config.example/").then((response) => response.text());
            ctx.waitUntil((async () => {
              await new Promise((done) => setTimeout(done, 1));
              await fetch("https://log.example/", { method: "POST", body: await config });
            })());
            return new Response("answered");
          },
        };"#;
    let (told, heard) = std::sync::mpsc::channel();
    let world = World::new(move |call| {
        if let FunctionBody::Bytes(body) = &call.body {
            told.send(body.clone()).unwrap();
        }
        Ok(reply("200\n\nall"))
    });
    let (functions, code) = (functions(generous()), code("shop", source));
    let (_, _, body) = world.answer(&functions, &code, "GET http://shop.example/").await;
    assert_eq!(body, "answered");
    let logged = tokio::task::spawn_blocking(move || heard.recv_timeout(generous().timeout));
    let body = logged.await.unwrap().expect("the function sends its log after the response");
    assert_eq!(body, "all");
}

#[tokio::test]
async fn pages_are_put_together_from_parts() {
    let source = r#"export default {
      async fetch(request) {
        let text = "";
        const page = new HTMLRewriter()
          .on("[data-part]", {
            async element(element) {
              const part = await fetch(new URL(element.getAttribute("data-part"), request.url));
              element.removeAttribute("data-part");
              element.setInnerContent(await part.text(), { html: true });
            },
          })
          .on("div", { element(element) { element.setAttribute("done", !element.hasAttribute("data-part")); } })
          .on("p", {
            element(element) {
              text = "";
              element.onEndTag(async (end) => { await null; end.before(`, ${text.length} letters`); });
            },
            text(part) { text += part.text; },
          })
          .on("br", {
            element(element) {
              try { element.onEndTag(() => {}); } catch (error) { element.after(error.message); }
            },
          })
          .on("h1", { element(element) { element.onEndTag((end) => { end.name = "h2"; }); element.tagName = "h2"; } });
        return page.transform(await fetch(request));
      },
    };"#;
    let world = World::new(|call| match call.url.as_str() {
        "http://shop.example/" => Ok(reply(
            "200 content-type:text/html\n\n<h1>Shop</h1><p>one</p><div data-part=/a></div>\
             <div data-part=/b>old</div><p>two<br></p>",
        )),
        url => Ok(reply(&format!("200\n\n<b>{url}</b>"))),
    });
    let (functions, code) = (functions(generous()), code("shop", source));
    let (_, _, body) = world.answer(&functions, &code, "GET http://shop.example/").await;
    let want = "<h2>Shop</h2><p>one, 3 letters</p><div done=\"true\"><b>http://shop.example/a</b></div>\
                <div done=\"true\"><b>http://shop.example/b</b></div><p>two<br>a br has no end tag, 3 letters</p>";
    assert_eq!(body, want);
}
