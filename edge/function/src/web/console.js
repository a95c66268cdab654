// `console`: lines for the log of the site.

import host from "./host.js";
import { findHint } from "./unsupported.js";
import { now } from "./webidl.js";

const DEEPEST = 4;

/// `value` as a person reads it.
export function shown(value, depth = 0, seen = []) {
  if (typeof value === "string") return depth === 0 ? value : JSON.stringify(value);
  if (typeof value === "bigint") return `${value}n`;
  if (typeof value === "function") return `[function ${value.name || "without a name"}]`;
  if (typeof value !== "object" || value === null) return String(value);
  if (value instanceof Error) return failure(value);
  if (value instanceof Date || value instanceof RegExp) return JSON.stringify(value) === "null" ? "Invalid Date" : String(value instanceof Date ? value.toISOString() : value);
  if (seen.includes(value)) return "[circular]";
  if (depth >= DEEPEST) return Array.isArray(value) ? "[...]" : "{...}";
  const inner = (one) => shown(one, depth + 1, [...seen, value]);
  const name = value.constructor?.name ?? "";
  if (Array.isArray(value) || ArrayBuffer.isView(value)) {
    const items = Array.prototype.slice.call(value, 0, 100).map(inner).join(", ");
    return `${Array.isArray(value) ? "" : `${name} `}[${items}${value.length > 100 ? ", ..." : ""}]`;
  }
  if (typeof value.entries === "function" && typeof value[Symbol.iterator] === "function") {
    const isSet = value instanceof Set;
    const items = [...value].map((one) => (isSet ? inner(one) : `${inner(one[0])} => ${inner(one[1])}`));
    return `${name} {${items.join(", ")}}`;
  }
  if (name === "URL") return String(value);
  const pairs = Object.entries(value).map(([key, one]) => `${key}: ${inner(one)}`);
  return `${name === "Object" ? "" : `${name} `}{${pairs.join(", ")}}`;
}

function failure(error) {
  const places = String(error.stack ?? "").split("\n").filter((line) => line.trim() && !line.includes("(web/"));
  const cause = error.cause === undefined ? "" : `\ncaused by ${shown(error.cause)}`;
  const text = `${error.name}: ${error.message}`;
  return [text + findHint(text), ...places].join("\n") + cause;
}

const FORMATS = { s: shown, o: shown, O: shown, d: (value) => parseInt(String(value), 10), f: (value) => parseFloat(String(value)), c: () => "" };

function format(values) {
  if (typeof values[0] === "string" && values.length > 1) {
    const substitute = (mark, letter) => (letter === "%" ? "%" : values.length > 1 ? (FORMATS[letter] ?? FORMATS.d)(values.splice(1, 1)[0]) : mark);
    // Not what looks like the percent-encoding of a URL.
    values[0] = values[0].replace(/%(?![cdf][\da-f])([sdifoOc%])/g, substitute);
  }
  return values.map((value) => shown(value)).join(" ");
}

const log = (level) => (...values) => host.log(level, format(values));
const [debug, info, warn, error] = [0, 1, 2, 3].map(log);
const [counts, timers] = [new Map(), new Map()];

function timeLog(label = "default", ...values) {
  const start = timers.get(`${label}`);
  if (start === undefined) warn(`there is no timer ${label}`); else info("%s: %s ms", label, (now() - start).toFixed(3), ...values);
}

// Groups do not indent, because the lines of concurrent requests are mixed.
export const console = {
  debug, info, warn, error, log: info, dir: info, dirxml: info, table: info, trace: debug,
  group: info, groupCollapsed: info, groupEnd() {}, clear() {},
  assert(holds, ...values) { if (!holds) error("assertion failed:", ...values); },
  count(label = "default") {
    const count = (counts.get(`${label}`) ?? 0) + 1;
    counts.set(`${label}`, count);
    info(`${label}: ${count}`);
  },
  countReset(label = "default") { counts.delete(`${label}`); },
  time(label = "default") { timers.set(`${label}`, now()); },
  timeLog,
  timeEnd(label = "default") { timeLog(label); timers.delete(`${label}`); },
};
