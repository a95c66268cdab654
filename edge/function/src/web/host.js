// Hands the native functions to the other modules, and to no script.

/** @type {Record<string, (...values: any[]) => any>} */
const host = Reflect.get(globalThis, "host");
Reflect.deleteProperty(globalThis, "host");
export default host;
