/* global bytes, expect, HTMLRewriter */
// `HTMLRewriter`. workerd 1.20261211.1 meets the same expectations.

const streamOf = (...chunks) => new ReadableStream({
  start(controller) { chunks.forEach((chunk) => controller.enqueue(chunk)); controller.close(); },
});
const rewrite = (html, rewriter) => rewriter.transform(new Response(html)).text().catch((error) => error.name);
const on = (selector, handlers) => new HTMLRewriter().on(selector, handlers);
const thrown = (act) => { try { act(); return "nothing"; } catch (error) { return error.name; } };

async function checkContent() {
  const inserting = on("p", {
    element(p) {
      p.before(new Response("<b>")).after(streamOf(bytes("<i>"), bytes("é")), { html: true }).append(new Response(null));
      p.prepend(streamOf(new Uint8Array([0xc3]), new Uint8Array([0xa9])));
      p.onEndTag((end) => { end.before(new Response("!")); });
    },
    text(text) { if (text.text) text.replace(new Response("b")); },
  });
  expect("responses and streams", await rewrite("<p>a</p>", inserting), "&lt;b&gt;<p>éb!</p><i>é");
  const replacing = on("p", { element(p) { p.setInnerContent(new Response("1")); } }).on("b", { element(b) { b.replace(streamOf(bytes("2"))); } });
  expect("in place of content", await rewrite("<p>a</p><b>b</b>", replacing), "<p>1</p>2");
  expect("invalid UTF-8", await rewrite("<p>", on("p", { element(p) { p.before(streamOf(new Uint8Array([255]))); } })), "TypeError");
  expect("other values", await rewrite("<p></p>", on("p", { element(p) { p.append(1).append(null); } })), "<p>1null</p>");
}

async function checkAttributes() {
  const link = '<a href="javascript:x" HREF="/ok" É=1>';
  const seen = [];
  const setting = on("a", {
    element(a) {
      seen.push(a.getAttribute("Href"), a.getAttribute("É"), a.getAttribute("é"));
      seen.push([...a.setAttribute("href", "/").attributes]);
    },
  });
  expect("the first duplicate is set", await rewrite(link, setting), '<a href="/" HREF="/ok" É=1>');
  expect("and read", seen, ["javascript:x", "1", null, [["href", "/"], ["href", "/ok"], ["É", "1"]]]);
  const removing = on("a", { element(a) { a.after(a.removeAttribute("href").hasAttribute("href")); } });
  expect("all duplicates are removed", await rewrite(`${link}</a>`, removing), "<a É=1></a>false");
}

async function checkRemoved() {
  const seen = [];
  const removing = on("p", {
    element(p) { seen.push(p.removed, p.removeAndKeepContent().removed); },
    text(text) { if (text.text === "a") text.remove(); },
    comments(comment) { comment.text = "d"; comment.remove(); },
  }).onDocument({
    text(text) { if (text.text) seen.push([text.text, text.removed]); },
    comments(comment) { seen.push([comment.text, comment.removed]); },
  });
  expect("removal", await rewrite("<p>a<!--c-->b</p>", removing), "b");
  expect("later handlers see it", seen, [false, true, ["a", true], ["d", true], ["b", false]]);
}

async function checkNames() {
  const errors = [];
  const naming = on("p", {
    element(p) {
      for (const name of ["", "a b", "a=", "a/", "a>"]) errors.push(thrown(() => p.setAttribute(name, "1")));
      for (const name of ["", "1a", "a b"]) errors.push(thrown(() => { p.tagName = name; }));
      p.tagName = "DIV";
      p.setAttribute("@click", p.tagName);
    },
    comments(comment) { for (const text of ["-->", "--!>", ">", "->"]) errors.push(thrown(() => { comment.text = text; })); },
  });
  expect("the body survives bad names", await rewrite("<p><!--c--></p>", naming), '<DIV @click="div"><!--c--></DIV>');
  expect("they throw in the handler", errors, Array(12).fill("TypeError"));
}

export async function run() {
  for (const check of [checkContent, checkAttributes, checkRemoved, checkNames]) await check();
}
