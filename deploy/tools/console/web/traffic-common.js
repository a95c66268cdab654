// What the parts of the Traffic page share: the types of the API, polling, and the menu of a URL.

import { h, many } from "./draw.js";
import { live } from "./live.js";
import { menu } from "./parts.js";

/**
 * @typedef {{ name: string, value: number, error: number }} TopRow
 * @typedef {{ edge: string, error: string }} EdgeError
 * @typedef {object} CauseRow
 * @property {string} cause
 * @property {number} requests
 * @property {number} share
 * @property {string} detail
 * @property {string} summary
 * @property {string | null} advice
 * @property {string | null} hint
 * @property {string | null} remedy
 * @typedef {object} Report
 * @property {boolean} is_origin_down
 * @property {string | null} site
 * @property {Record<string, number>} sites
 * @property {number} since
 * @property {number} edges
 * @property {EdgeError[]} unreachable
 * @property {number} requests
 * @property {number} hits
 * @property {number} local
 * @property {number} errors
 * @property {number} hit_ratio
 * @property {number} spared
 * @property {CauseRow[]} causes
 * @property {Record<string, TopRow[]>} top
 * @typedef {(filters: Record<string, string>) => void} ShowRequests Sets the filters of the tail and moves to it.
 */

/** @type {Record<string, string>} */
export const CAUSES = {
  first: "First request", expired: "Expired", evicted: "Evicted", purged: "Purged", query: "Query parameter",
  variant: "Variant", rule: "Cache skipped", method: "Method", "not-stored": "Not cacheable", failed: "Origin errors",
};

/** @returns {{ site: string | null } | null} */
export const getCluster = () => live.cluster;

/**
 * Runs `task` now, and `interval` milliseconds after each run, while the tab is visible.
 * @param {AbortSignal} signal
 * @param {number} interval
 * @param {() => Promise<void>} task
 * @param {(error: Error) => void} showError
 */
export function startPolling(signal, interval, task, showError) {
  let timer = 0, isRunning = false;
  const run = async () => {
    clearTimeout(timer);
    if (isRunning || signal.aborted || document.hidden) return;
    isRunning = true;
    try {
      await task();
    } catch (error) {
      if (!signal.aborted) showError(/** @type {Error} */ (error));
    }
    isRunning = false;
    timer = window.setTimeout(run, interval);
  };
  document.addEventListener("visibilitychange", run, { signal });
  run();
}

/**
 * Leaves equal text alone, so that a selection survives and a live region is not announced again.
 * @param {Element} element
 * @param {string} text
 */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** @param {Record<string, string>} parameters */
export const buildQuery = (parameters) => new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();

/** @param {EdgeError[]} unreachable */
export function describeUnreachable(unreachable) {
  if (unreachable.length === 0) return "";
  const names = unreachable.slice(0, 4).map(({ edge }) => edge).join(", ") + (unreachable.length > 4 ? ", …" : "");
  return `✕ No data from ${many(unreachable.length, "edge")} (${names}): ${unreachable[0].error}`;
}

/**
 * @param {string} text
 * @param {() => void} click
 * @returns {HTMLButtonElement}
 */
export const createLinkButton = (text, click) => h("button", { type: "button", class: "opens", click }, text);

/**
 * A URL as a button with a menu. Edges keep no parameter values, so the actions get the URL without its query, and a purge takes it as a prefix.
 * @param {string} url Host and path, perhaps with the names of parameters.
 * @param {ShowRequests} showRequests
 * @returns {HTMLElement[]}
 */
export function createUrlMenu(url, showRequests) {
  const [address] = url.split("?"), slash = Math.max(0, address.indexOf("/"));
  const scheme = getCluster()?.site?.startsWith("https:") ? "https://" : "http://";
  const target = encodeURIComponent(slash > 0 ? scheme + address : address);
  const label = [h("span", { class: "host" }, url.slice(0, slash)), url.slice(slash)];
  const [opener, list] = menu(label, `Actions for ${address}`, () => [
    h("code", {}, address),
    h("a", { href: `#edges//${target}` }, "Explain"),
    h("a", { href: `#purges/${target}` }, "Purge…"),
    h("button", { type: "button", click: () => { list.hidePopover(); showRequests({ path: address.slice(slash) }); } }, "Show live requests"),
  ]);
  opener.title = url;
  return [opener, list];
}
