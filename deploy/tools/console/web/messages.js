// Error messages of all pages. Each goes as soon as its cause may have gone: at the user's next step, or when the cluster recovers.

import { h } from "./draw.js";
import { live } from "./live.js";

/**
 * @param {Element | undefined} place
 * @param {Error & { status?: number }} error
 */
export function showError(place, { message, status = 0 }) {
  const isInputError = status >= 400 && status < 500;
  place?.replaceChildren(h("span", { class: "fail", "data-error": isInputError ? "input" : "cluster" }, `✕ ${message}`));
}

/** @param {string} selector */
function removeAll(selector) {
  for (const message of document.querySelectorAll(selector)) message.remove();
}

export const clearErrors = () => removeAll("[data-error]");

/** @type {string[]} */
let lastTroubles = [];

/**
 * Takes the names of all that is wrong now. If one has gone, this sends the event `recovery` of `live`.
 * @param {string[]} troubles
 */
export function noteTroubles(troubles) {
  const current = new Set(troubles), hasRecovered = lastTroubles.some((name) => !current.has(name));
  lastTroubles = troubles;
  if (!hasRecovered) return;
  removeAll("[data-error=cluster]");
  live.dispatchEvent(new CustomEvent("recovery"));
}
