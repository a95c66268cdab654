// The Sites page: the list, and the form for a new site. `#sites/NAME` opens one.

import { h, many } from "./draw.js";
import { on } from "./live.js";
import { showError } from "./messages.js";
import { createAction } from "./parts.js";
import { call, createStatus, drawTable, labelInput, removal } from "./sites-common.js";
import { openSite } from "./sites-detail.js";
import { drafts } from "./sites-editor.js";
import { getCluster } from "./traffic-common.js";

/** @typedef {{ source: keyof typeof SOURCES, settings: { hosts?: string[], default?: boolean, origin?: string, origins?: string[] } }} Listed */

const MAX_ROWS = 100;
const NAME = "[a-z0-9\\-]{1,63}";
const SOURCES = { control: "control plane", file: "edge files", conflict: "✕ conflict", new: "this tab only" };

await new Promise((load, error) => document.head.append(h("link", { rel: "stylesheet", href: "sites.css", load, error })));

function drawAddForm() {
  const plain = { required: true, autocapitalize: "off", spellcheck: "false" }, told = createStatus();
  const name = h("input", { ...plain, name: "name", pattern: NAME, title: "Lower-case letters, digits and hyphens", placeholder: "shop" });
  const hosts = h("input", { ...plain, name: "hosts", placeholder: "shop.example www.shop.example" });
  const origin = h("input", { ...plain, name: "origin" });
  const click = async () => {
    const { source, version } = await call("GET", `/v1/sites/${name.value}`);
    if (source !== "new") throw new Error(`site ${name.value} exists`);
    if (drafts.has(name.value)) throw new Error(`site ${name.value} has an unsaved draft: open it in the list`);
    const list = String(hosts.value).split(/[\s,]+/).filter(Boolean).map((host) => JSON.stringify(host));
    const text = `name = "${name.value}"\nhosts = [${list.join(", ")}]\norigin = ${JSON.stringify(origin.value.trim())}\n`;
    drafts.set(name.value, { version, text });
    location.hash = `sites/${name.value}`;
  };
  const button = createAction("Continue", { command: "meridian site add NAME HOST --origin URL", class: "next", told, click });
  button.type = "submit";
  return h("form", {}, h("h2", {}, "Add a site"), labelInput("Name", name), labelInput("Hosts", hosts), labelInput("Origin URL", origin), button, told);
}

/** @type {(page: HTMLElement, signal: AbortSignal) => Promise<void>} */
async function openList(page, signal) {
  /** @type {[string, Listed][]} */
  const stored = Object.entries((await call("GET", "/v1/sites")).sites);
  if (signal.aborted) return;
  /** @type {[string, Listed][]} */
  const added = [...drafts.keys()].filter((name) => stored.every(([other]) => other !== name)).map((name) => [name, { source: "new", settings: {} }]);
  const sites = [...added, ...stored];
  const list = h("div"), filter = h("input", { "aria-label": "Filter", placeholder: "Filter by name or host", hidden: sites.length < 10 });
  const show = () => {
    const found = sites.filter(([name, { settings }]) => `${name} ${settings.hosts ?? ""}`.includes(filter.value.trim().toLowerCase()));
    list.replaceChildren(drawTable(["Site", "Hosts", "Origins", "Defined in"], found.slice(0, MAX_ROWS).map(([name, { source, settings }]) => [
      [h("a", { href: `#sites/${name}` }, name), drafts.has(name) && h("small", {}, " unsaved")],
      [settings.hosts ?? [], settings.default ? "any other" : []].flat().join(", "),
      [settings.origin ?? [], settings.origins ?? []].flat().join(", "), SOURCES[source],
    ])), found.length > MAX_ROWS ? `${found.length - MAX_ROWS} more: use the filter.` : "");
  };
  filter.addEventListener("input", show);
  show();
  const outcome = h("p", { class: "status", tabindex: -1 }, removal.message);
  page.replaceChildren(h("h1", {}, many(stored.length, "site")), outcome, h("div", { class: "panes" }, h("section", { class: "list" }, filter, list), drawAddForm()));
  if (removal.message) outcome.focus();
  removal.message = "";
}

/** @type {(page: HTMLElement, route: { path: string[], signal: AbortSignal }) => void} */
export function drawPage(page, { path: [name], signal }) {
  const status = createStatus();
  let isOpen = false;
  const open = async () => {
    if (isOpen || !getCluster()) return;
    isOpen = true;
    status.textContent = "Loading…";
    await (name ? openSite(page, encodeURIComponent(name), signal) : openList(page, signal)).catch((error) => {
      isOpen = false;
      showError(status, error);
    });
  };
  page.replaceChildren(h("h1", {}, "Sites"), status);
  on("cluster recovery", signal, open);
  open();
}
