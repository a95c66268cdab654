// What happens to a URL: what an edge has stored for it, and what the next request gets.

import { h, s, size, span } from "./draw.js";

/// The kind of the next answer, and who gives it. The reasons come from the console, in the words of `meridian explain`.
function next({ next: { decision, fwd } }) {
  if (decision === "hit") return ["hit", "cache hit"];
  if (fwd === "vary-miss") return ["miss", "depends on headers"];
  if (decision === "forward") return ["miss", "cache miss"];
  if (decision === "redirect") return ["hit", "redirected"];
  if (decision === "respond") return ["hit", "fixed response"];
  return ["fail", "refused"];
}

const capitalize = (text) => text[0].toUpperCase() + text.slice(1);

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

const describeAge = ({ standing, ttl_seconds: left }) => (standing === "purged" ? "purged" : left > 0 ? `fresh for ${span(left)}` : `stale for ${span(-left)}`);

/// Why it is as it is: names and texts, for a table.
function reasons(told, words) {
  const one = told.stored.find(({ selected }) => selected) ?? told.stored.at(-1);
  const usable = one && one.standing !== "purged" ? [["while revalidating", one.stale_while_revalidate_ends_in_seconds], ["if error", one.stale_if_error_ends_in_seconds],
    ["if disconnected", one.stale_if_disconnected_ends_in_seconds]].filter(([, ends]) => ends > Math.max(0, one.ttl_seconds)) : [];
  return [
    ["URL", told.url],
    told.redirected_to && ["Target", told.redirected_to],
    ["Cached", one ? `${one.status}, ${size(one.body_bytes)}, ${describeAge(one)}` : "nothing"],
    told.stored.length > 1 && ["Variants", `${told.stored.length}, by ${one.vary || "rules"}`],
    one && ["TTL", `${span(one.lifetime_seconds)} (${one.lifetime_from})`],
    usable.length > 0 && ["Serve stale", usable.map(([when, ends]) => `${when}: ${span(ends)}`).join(", ")],
    one?.cache_control && ["Cache-Control", one.cache_control],
    one?.etag && ["ETag", one.etag.length > 20 ? `${one.etag.slice(0, 16)}…` : one.etag],
    one?.tags.length > 0 && ["Tags", one.tags.join(" ")],
    ...words.purges.map((text) => ["Purge", text]),
    words.selectors && ["To purge it", words.selectors],
    ...told.rules.map(({ name, does }) => [`Rule ${name}`, does.join("; ")]),
    told.not_stored && ["Last response", `was not cached ${span(told.not_stored.seconds_ago)} ago: ${words.not_stored}`],
    ["Site", told.site],
    ["Purge lag", told.purges.staleness_seconds == null ? "unknown: no control plane" : `≤ ${told.purges.staleness_seconds.toFixed(1)} s`],
    ...told.origins.map((origin) => [origin.shield ? "Shield" : "Origin", `${origin.name}, breaker ${origin.breaker.state}`]),
  ].filter(Boolean);
}

/// What the clients of a region get in an outage. One edge cannot say: owners, shields and siblings have copies too.
export function describeOutage({ urls, failures }, region) {
  const row = urls.find((one) => one.region === region);
  if (!row) return "unknown";
  if (row.survives) return `served (${row.reason})`;
  const failure = failures.find(({ reason, regions }) => reason === row.reason && regions.includes(region));
  return `${failure?.is_unknown ? "unknown" : "fails"}. ${failure?.summary ?? ""}`;
}

/// What one region says: it hangs from a line, as on the map.
export function answer(name, { explanation: told, words }, open) {
  const [kind, who] = next(told), stored = told.stored.find(({ selected, standing }) => selected && standing !== "purged");
  return h("section", { class: "answer" },
    h("h3", {}, name), h("p", { class: `from ${kind}` }, who), h("p", { class: "quiet" }, `${capitalize(words.next)}.`), stored && life(stored),
    h("details", { open }, h("summary", {}, "Details"), h("dl", {}, reasons(told, words).map(([what, text]) => [h("dt", {}, what), h("dd", {}, text)]))));
}
export const silent = (name, error) => h("section", { class: "answer" }, h("h3", {}, name), h("p", { class: "fail" }, `✕ ${error}`));
