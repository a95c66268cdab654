// Elements without markup: text is set as text, so nothing that a cluster says can become markup.

const element = (make) => (name, props = {}, ...children) => {
  const made = make(name);
  for (const [key, value] of Object.entries(props)) {
    if (value === false || value == null) continue;
    if (typeof value === "function") made.addEventListener(key, value);
    else made.setAttribute(key, value === true ? "" : value);
  }
  made.append(...children.flat(Infinity).filter((child) => child != null && child !== false && child !== ""));
  return made;
};
export const h = element((name) => document.createElement(name));
export const s = element((name) => document.createElementNS("http://www.w3.org/2000/svg", name));

export const DASH = "–"; // a figure that is not known, which is not zero
export const ms = (time) => (time == null ? DASH : time < 9.95 ? `${time.toFixed(time > 0 && time < 0.095 ? 2 : time > 0 ? 1 : 0)} ms` : time < 1000 ? `${Math.round(time)} ms` : `${(time / 1000).toFixed(1)} s`);
/// Rounded down: 100.0 % means all of them.
export const percent = (share) => (share == null || Number.isNaN(share) ? DASH : `${(Math.floor(share * 1000 + 1e-6) / 10).toFixed(1)} %`);
export const count = (number) => (number == null ? DASH : Math.round(number).toLocaleString("en"));
/// "1 edge", "2 edges".
export const many = (number, one, more = `${one}s`) => `${count(number)} ${number === 1 ? one : more}`;
export const size = (bytes) => {
  if (bytes == null) return DASH;
  const step = bytes < 1024 ? 0 : Math.min(4, Math.floor(Math.log2(bytes) / 10));
  const value = bytes / 1024 ** step;
  return `${step && value < 10 ? value.toFixed(1) : Math.round(value)} ${["B", "KiB", "MiB", "GiB", "TiB"][step]}`;
};
/// "in 3 s", "5 min": a time of seconds as people say it.
export const span = (seconds) => {
  const [amount, unit] = seconds < 120 ? [seconds, "s"] : seconds < 7200 ? [seconds / 60, "min"] : seconds < 172800 ? [seconds / 3600, "h"] : [seconds / 86400, "days"];
  return `${Math.round(amount)} ${unit}`;
};
export const clock = (time) => new Date(time).toLocaleTimeString("en-GB");

/// Many dots of one kind are one path: round caps make them dots.
export const dots = (points) => points.map(([x, y]) => `M${x.toFixed(1)} ${y.toFixed(1)}h0`).join("");
export const crosses = (points, r = 3) =>
  points.map(([x, y]) => `M${(x - r).toFixed(1)} ${(y - r).toFixed(1)}l${2 * r} ${2 * r}m0-${2 * r}l-${2 * r} ${2 * r}`).join("");

export const calm = matchMedia("(prefers-reduced-motion: reduce)");
export const narrow = matchMedia("(max-width: 900px)");

/// Calls `frame(now)` for every picture until `signal` says that the page is left.
export function animate(signal, frame) {
  const step = (now) => {
    if (signal.aborted) return;
    frame(now / 1000);
    requestAnimationFrame(step);
  };
  requestAnimationFrame(step);
}

/// One of several: a group of radio buttons that looks like a switch.
export function choice(legend, name, options, chosen, change) {
  return h("fieldset", { class: "choice" },
    h("legend", {}, legend),
    options.map(([value, text]) => h("label", {},
      h("input", { type: "radio", name, value, checked: value === chosen, change: () => change(value) }),
      h("span", {}, text))));
}

/// Keeps one element for each item, so that focus, selections and open parts stay where they are.
/// `make(item)` gives `{ element, show }`; `show(item)` is called with each new state. What is in `parent`
/// already, such as the head of a table, stays before them.
export function keep(parent, name, make) {
  const kept = new Map(), before = parent.children.length;
  return (items) => {
    const names = new Set(items.map(name));
    for (const [key, { element: gone }] of kept) if (!names.has(key)) { gone.remove(); kept.delete(key); }
    items.forEach((item, at) => {
      const key = name(item);
      if (!kept.has(key)) kept.set(key, make(item));
      const one = kept.get(key);
      const there = parent.children[before + at];
      if (there !== one.element) parent.insertBefore(one.element, there ?? null);
      one.show?.(item);
    });
  };
}
