// `console`: lines for the log of the site.

import host from "./host.js";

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
    const items = Array.from(value).slice(0, 100).map(inner).join(", ");
    return `${Array.isArray(value) ? "" : `${name} `}[${items}${value.length > 100 ? ", ..." : ""}]`;
  }
  if (typeof value.entries === "function" && typeof value[Symbol.iterator] === "function") {
    const isSet = value instanceof Set;
    const items = [...value].map((one) => (isSet ? inner(one) : `${inner(one[0])} => ${inner(one[1])}`));
    return `${name} {${items.join(", ")}}`;
  }
  const pairs = Object.entries(value).map(([key, one]) => `${key}: ${inner(one)}`);
  return `${name === "Object" ? "" : `${name} `}{${pairs.join(", ")}}`;
}

function failure(error) {
  const places = String(error.stack ?? "").split("\n").filter((line) => line.trim() && !line.includes("(web/"));
  const cause = error.cause === undefined ? "" : `\ncaused by ${shown(error.cause)}`;
  return [`${error.name}: ${error.message}`, ...places].join("\n") + cause;
}

const log = (level) => (...values) => host.log(level, values.map((value) => shown(value)).join(" "));
const [debug, info, warn, error] = [0, 1, 2, 3].map(log);

export const console = {
  debug, info, warn, error, log: info, dir: info, table: info, trace: debug, group: info, groupEnd() {},
  assert(holds, ...values) { if (!holds) error("assertion failed:", ...values); },
};
