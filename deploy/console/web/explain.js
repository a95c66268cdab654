// What happens to a URL: what an edge has stored for it, and what the next request gets.

import { h, s, size, span } from "./draw.js";

/// Why a request goes to the origin (RFC 9211).
const FORWARDED = {
  "uri-miss": "nothing is cached", "vary-miss": "another variant is cached", stale: "the cached response is stale", partial: "only parts are cached",
  bypass: "a rule bypasses the cache", request: "the request requires it", method: "its method is not cacheable", miss: "nothing is cached",
};

/// The next answer in one line: who gives it, and why.
export function next({ next: { decision, fwd, validates, refreshes }, stored, redirected_to: to }) {
  const found = stored.find(({ selected }) => selected), left = found?.ttl_seconds ?? 0;
  if (decision === "hit") {
    return refreshes ? ["hit", "from the cache", "stale, revalidated in the background"]
      : ["hit", "from the cache", left > 0 ? `fresh for ${span(left)}` : `stale for ${span(-left)}`];
  }
  if (decision === "forward") return ["miss", "from the origin", validates ? "to revalidate it" : FORWARDED[fwd] ?? fwd ?? ""];
  if (decision === "redirect") return ["hit", "redirected", to];
  if (decision === "respond") return ["hit", "fixed response", "from a rule"];
  return ["fail", "refused", decision];
}

/// The life of a stored response: fresh, then perhaps usable for a while, and where it is now.
function life(one) {
  const { age_seconds: age, lifetime_seconds: lifetime } = one;
  const later = Math.max(one.stale_while_revalidate_seconds, one.stale_if_error_seconds);
  const end = Math.max(lifetime + Math.min(later, lifetime || later), age, 1) * 1.04, x = (seconds) => Math.min(398, (Math.min(seconds, end) / end) * 396 + 2).toFixed(1);
  const label = (seconds, text, anchor = "middle") => s("text", { x: x(seconds), y: 48, "text-anchor": anchor }, text);
  return s("svg", { class: "life-of", viewBox: "0 0 400 50", role: "img", "aria-label": `Age ${span(age)} of ${span(lifetime)}` },
    lifetime > 0 && s("path", { class: "fresh", d: `M2 20H${x(lifetime)}` }),
    later > 0 && s("path", { class: "later", d: `M${x(lifetime)} 20H${x(lifetime + later)}` }),
    s("path", { class: "now", d: `M${x(age)} 8V32` }),
    age / end > 0.35 && label(0, "cached", "start"), lifetime > 0 && age / end < 0.9 && Math.abs(lifetime - age) / end > 0.25 && label(lifetime, span(lifetime), lifetime / end > 0.85 ? "end" : "middle"),
    label(age, `${span(age)} old`, age / end > 0.85 ? "end" : age / end < 0.3 ? "start" : "middle"));
}

const word = (selector) => Object.entries(selector).map(([kind, value]) => (kind === "all" ? "all" : `${kind}:${typeof value === "string" ? value : JSON.stringify(value)}`)).join(" ");

/// Why it is as it is: names and texts, for a table.
export function reasons(told) {
  const one = told.stored.find(({ selected }) => selected) ?? told.stored.at(-1), purged = one?.selectors?.find(({ effect }) => effect);
  const usable = one ? [["while revalidating", one.stale_while_revalidate_ends_in_seconds], ["if error", one.stale_if_error_ends_in_seconds],
    ["if disconnected", one.stale_if_disconnected_ends_in_seconds]].filter(([, ends]) => ends > Math.max(0, one.ttl_seconds)) : [];
  return [
    one ? ["Cached", `${one.status}, ${size(one.body_bytes)}`] : ["Cached", "nothing"],
    told.stored.length > 1 && ["Variants", `${told.stored.length}, by ${one.vary || "rules"}`],
    one && ["TTL", `${span(one.lifetime_seconds)} (${one.lifetime_from})`],
    usable.length > 0 && ["Serve stale", usable.map(([when, ends]) => `${when}: ${span(ends)}`).join(", ")],
    one?.cache_control && ["Cache-Control", one.cache_control],
    one?.etag && ["ETag", one.etag.length > 20 ? `${one.etag.slice(0, 16)}…` : one.etag],
    one?.tags.length > 0 && ["Tags", one.tags.join(" ")],
    purged ? ["Purged by", word(purged.selector)] : one?.selectors?.length > 0 && ["Purged by any of", one.selectors.map(({ selector }) => word(selector)).join(", ")],
    ...told.rules.map(({ name, does }) => [`Rule ${name}`, does.join("; ")]),
    told.not_stored && ["Last response", `was not cached ${span(told.not_stored.seconds_ago)} ago: ${told.not_stored.reason}`],
    ["Site", told.site],
    ["Purge lag", told.purges.staleness_seconds == null ? "unknown: no control plane" : `≤ ${told.purges.staleness_seconds.toFixed(1)} s`],
    ...told.origins.map((origin) => [origin.shield ? "Shield" : "Origin", `${origin.name}, breaker ${origin.breaker.state}`]),
  ].filter(Boolean);
}

/// What the clients of a region get in an outage. One edge cannot say: owners, shields and siblings have copies too.
export function describeOutage({ urls, failures }, region) {
  const row = urls.find((one) => one.region === region);
  if (!row) return "unknown";
  const isUnknown = failures.some((one) => one.is_unknown && one.reason === row.reason);
  return `${row.survives ? "served" : isUnknown ? "unknown" : "fails"} (${row.reason})`;
}

/// What one region says: it hangs from a line, as on the map.
export function answer(name, told, open) {
  const [kind, who, why] = next(told), stored = told.stored.find(({ selected }) => selected);
  return h("section", { class: "answer" },
    h("h3", {}, name), h("p", { class: `from ${kind}` }, who), h("p", { class: "quiet" }, why), stored ? life(stored) : h("div", { class: "life-of" }),
    h("details", { open }, h("summary", {}, "Details"), h("dl", {}, reasons(told).map(([what, text]) => [h("dt", {}, what), h("dd", {}, text)]))));
}
export const silent = (name, error) => h("section", { class: "answer" }, h("h3", {}, name), h("p", { class: "fail" }, `✕ ${error}`));
