// What several pages are made of: buttons that name their command, menus, steps with digits, notes.

import { h } from "./draw.js";
import { barred } from "./live.js";
import { clearErrors, showError } from "./messages.js";

const buttons = new WeakMap();

/// A button that asks the cluster for something, and names the command that does the same.
/// `bars()` says why it cannot be used now, `told` shows why it failed. `free`: it changes nothing.
export function action(text, { command = "", click, bars = () => "", told, free = false, ...more }) {
  let busy = false;
  const excuse = h("span", { class: "quiet" });
  const why = () => (free ? "" : barred()) || bars();
  const name = () => {
    const [no, same] = [why(), typeof command === "function" ? command() : command];
    if (no) button.setAttribute("aria-disabled", "true"); else button.removeAttribute("aria-disabled");
    if (no !== excuse.textContent) excuse.remove();
    button.title = no || (same && `In a terminal: ${same}`);
  };
  const use = async (event) => {
    event.preventDefault();
    if (busy || (button.form && !button.form.reportValidity())) return;
    excuse.textContent = why();
    if (why()) return told?.replaceChildren(excuse);
    clearErrors();
    busy = true;
    button.setAttribute("aria-busy", "true");
    try { await click(); } catch (error) { if (error.name !== "AbortError") showError(told, error); }
    busy = false;
    button.removeAttribute("aria-busy");
  };
  const button = h("button", { type: "button", ...more, click: use, pointerenter: name, focus: name }, text);
  buttons.set(button, name);
  name();
  return button;
}

/// A switch that changes something: it is off while nothing can be changed.
export function guard(fieldset) {
  const name = () => { fieldset.disabled = Boolean(barred()); fieldset.title = barred(); };
  buttons.set(fieldset, name);
  name();
  return fieldset;
}

/// Each button and switch finds out again whether it can be used.
export function refresh() {
  for (const button of document.querySelectorAll("button, fieldset")) buttons.get(button)?.();
}

/// A word of a command line, in quotes where a shell needs them.
export const quoted = (word) => (/^[\w./:=@%+,-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

const keepOptionWhole = (part, at) => (at % 2 ? h("span", {}, " ", h("span", { class: "option" }, part.slice(1))) : part);

/// The command that does what a form does, while it is filled in.
export function terminal(command, form) {
  const line = h("code"), show = () => line.replaceChildren(...command().split(/( --[\w-]+)/).map(keepOptionWhole));
  for (const event of ["input", "change"]) form?.addEventListener(event, show);
  show();
  return Object.assign(h("p", { class: "terminal" }, h("span", { class: "unseen" }, "In a terminal: "), line), { show });
}

let menus = 0;

/// A button that opens a list of others: `items()` gives them as they are now.
export function menu(label, name, items) {
  const id = `menu-${++menus}`, list = h("div", { id, class: "menu", popover: "auto", role: "group", "aria-label": name });
  const opener = h("button", { type: "button", class: "opens", popovertarget: id }, label);
  list.addEventListener("beforetoggle", (event) => { if (event.newState === "open") list.replaceChildren(...items()); });
  list.addEventListener("toggle", (event) => {
    if (event.newState !== "open") return;
    const { left, bottom, top } = opener.getBoundingClientRect(), { offsetWidth: wide, offsetHeight: tall } = list;
    list.style.left = `${Math.max(8, Math.min(left, innerWidth - wide - 8))}px`;
    list.style.top = `${Math.max(8, bottom + tall + 8 > innerHeight ? top - tall - 4 : bottom + 4)}px`;
  });
  return [opener, list];
}
/// An action in a menu, with its command below; the menu closes once it has ended, so that it hides no error.
export const item = (text, command, more) => {
  const click = () => more.click().finally(() => button.closest("[popover]")?.hidePopover());
  const button = action([text, h("code", {}, command)], { command, ...more, click });
  return button;
};

/// The steps of a story: each is a button, its digit, or the next click of a presenter's remote.
///
/// `act(name)` does one, `forth()` and `back()` are the clicks. `show(list, next, more)`: `list` has
/// `{ name, text, command, may }`, `next` is the name of the one to come, `more` are buttons below.
export function steps({ signal, act, forth, back }) {
  const element = h("div", { class: "steps" });
  let shown = [], busy = false;
  const alone = async (does) => {
    if (busy) return;
    busy = true;
    element.setAttribute("aria-busy", "true");
    try { await does(); } finally {
      busy = false;
      element.removeAttribute("aria-busy");
    }
  };
  const show = (list, next, more = []) => {
    const focused = element.contains(document.activeElement);
    shown = list;
    element.replaceChildren(...list.map(({ name, text, command, may = true }, at) => action([h("kbd", {}, at + 1), text], {
      command, class: name === next ? "next" : "", disabled: !may, click: () => alone(() => act(name)),
    })), ...more);
    // What had the focus was replaced: who uses the keyboard goes on from there.
    if (focused) element.querySelector(".next")?.focus();
  };
  addEventListener("keydown", (event) => {
    const { key, target } = event, chooses = target.matches("input, select, textarea");
    if (event.ctrlKey || event.metaKey || event.altKey || barred()) return;
    const step = shown[key - 1];
    if (key === "PageDown" || (key === "ArrowRight" && !chooses)) alone(forth);
    else if (key === "PageUp" || (key === "ArrowLeft" && !chooses)) back();
    else if (step && step.may !== false && !(chooses && target.type !== "radio")) alone(() => act(step.name));
    else return;
    event.preventDefault();
  }, { signal });
  return { element, show };
}

/// A table: `show(rows)` takes a name and its cells, each a text, an element, or `[text, class]`.
export function notes(caption, columns = []) {
  const body = h("tbody");
  const cell = (what) => (Array.isArray(what) ? h("td", { class: what[1] }, what[0]) : h("td", {}, what));
  const element = h("table", { class: "notes" }, caption && h("caption", {}, caption),
    columns.length > 0 && h("thead", {}, h("tr", {}, h("td"), columns.map((name) => h("th", { scope: "col" }, name)))), body);
  return { element, show: (rows) => body.replaceChildren(...rows.filter(Boolean).map(([name, ...cells]) => h("tr", {}, h("th", { scope: "row" }, name), cells.map(cell)))) };
}

/** `action` with the types of its options. @type {(text: string, options: { told: Element, click: () => unknown, command: string, bars?: () => string, class?: string }) => HTMLButtonElement} */
export const createAction = action;
