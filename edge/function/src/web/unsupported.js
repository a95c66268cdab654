// Names what code for other platforms expects, and functions lack. There are no placeholders, so that `typeof Intl` stays a valid test.

import host from "./host.js";

const NO_STORE = "functions have no key-value store (KV), D1, R2 or Durable Objects";
const NO_WEBASSEMBLY = /\bWebAssembly is not defined|property '(instantiate|instantiateStreaming)' of undefined/;
const NO_INTL = /\bIntl is not defined|property '(Collator|PluralRules|Segmenter|(DateTime|List|Number|RelativeTime)Format)' of undefined/;
const NO_BINDING = /property '(get|getWithMetadata|put|list|delete|head|prepare|idFromName|getByName)' of undefined/;
const NO_GLOBAL_BINDING = /^ReferenceError: [A-Z_][A-Z\d_]+ is not defined/;
const MAX_MISSING_NAMES = 4;

/** The names that scripts last read from `env` in vain. @type {string[]} */
let missingNames = [];

/** @param {object} env */
export const watchEnv = (env) => new Proxy(env, {
  get(target, name) {
    if (typeof name === "string" && !(name in target) && !missingNames.includes(name)) missingNames = [...missingNames, name].slice(-MAX_MISSING_NAMES);
    return Reflect.get(target, name);
  },
});

/** What to append to the text of an error, such as `ReferenceError: Intl is not defined`. @param {string} text */
export function findHint(text) {
  if (NO_WEBASSEMBLY.test(text)) return " (functions have no WebAssembly)";
  if (NO_INTL.test(text)) return " (functions have no Intl)";
  if (NO_BINDING.test(text) && missingNames.length > 0) return ` (env has no ${missingNames.join(" or ")}; ${NO_STORE})`;
  if (NO_GLOBAL_BINDING.test(text)) return ` (variables are in env, or are globals inside a fetch listener; ${NO_STORE})`;
  return "";
}

let hasWarned = false;

/** The engine ignores the arguments of this method from `first` on. @param {any} prototype @param {string} name */
function watchLocale(prototype, name, first = 0) {
  const original = prototype[name];
  const { [name]: value } = {
    /** @param {unknown[]} values */
    [name](...values) {
      if (!hasWarned && (values[first] !== undefined || values[first + 1] !== undefined)) {
        hasWarned = true;
        host.log(2, `${name}() and the other locale methods ignore the locale, options and time zone: functions have no Intl`);
      }
      return Reflect.apply(original, this, values);
    },
  };
  Object.defineProperty(prototype, name, { value, writable: true, configurable: true });
}

for (const { prototype } of [Array, Object.getPrototypeOf(Uint8Array), BigInt, Date, Number]) watchLocale(prototype, "toLocaleString");
for (const name of ["toLocaleDateString", "toLocaleTimeString"]) watchLocale(Date.prototype, name);
for (const name of ["toLocaleLowerCase", "toLocaleUpperCase"]) watchLocale(String.prototype, name);
watchLocale(String.prototype, "localeCompare", 1);
