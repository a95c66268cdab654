// `crypto.subtle` and `CryptoKey`, by https://w3c.github.io/webcrypto: the checks that all algorithms share.

import { ALGORITHMS, HASH_BITS } from "./algorithms.js";
import { callNative, check } from "./crypto.js";
import { PASSWORD } from "./key-formats.js";
import { bytesOf, decode, encode, isBytes } from "./text.js";
import { checkInternal, CLONE, INTERNAL, isObject, tagClasses, toUnsigned } from "./webidl.js";

/** @import { Material, Params } from "./key-formats.js" */
/** @typedef {Material & { type: string, extractable: boolean, usages: string[] }} Key */
/** @typedef {string | Params} Identifier */

const USAGES = ["encrypt", "decrypt", "sign", "verify", "deriveKey", "deriveBits", "wrapKey", "unwrapKey"];
const FORMATS = ["raw", "spki", "pkcs8", "jwk"];

/** @type {(key: any) => Key} */
let openKey;

export class CryptoKey {
  #key; #algorithm; #usages;
  static {
    openKey = (key) => {
      if (!isObject(key) || !(#key in key)) throw new TypeError("this is not a CryptoKey");
      return key.#key;
    };
  }
  /** @param {symbol} token @param {Key} key */
  constructor(token, key) {
    checkInternal(token);
    check(key.type === "public" || key.usages.length > 0, "SyntaxError", `a ${key.type} key needs a usage`);
    this.#key = key;
    // Copies, which a script may change without effect.
    this.#algorithm = { ...key.algorithm, ...(key.algorithm.hash && { hash: { ...key.algorithm.hash } }) };
    this.#usages = [...key.usages];
  }
  get type() { return this.#key.type; }
  get extractable() { return this.#key.extractable; }
  get algorithm() { return this.#algorithm; }
  get usages() { return this.#usages; }
  [CLONE]() { return new CryptoKey(INTERNAL, this.#key); }
}

/** @param {unknown} data */
const copyBytes = (data) => new Uint8Array(bytesOf(data));

/** @param {any} identifier @param {object} known */
function findName(identifier, known) {
  const given = isObject(identifier) ? identifier.name : identifier;
  if (given === undefined) throw new TypeError("the algorithm needs a name");
  const upper = `${given}`.replace(/[a-z]+/g, (letters) => letters.toUpperCase());
  const name = Object.keys(known).find((one) => one.toUpperCase() === upper);
  check(name, "NotSupportedError", `the algorithm ${given} is not supported here`);
  return name;
}

/** @param {string} name @param {unknown} value */
function convertParameter(name, value) {
  if (name === "hash") return { name: findName(value, HASH_BITS) };
  if (name === "namedCurve") return `${value}`;
  if (name === "public") return openKey(value);
  return /length$|^iterations$/i.test(name) ? toUnsigned(value, name, 2 ** 32 - 1) : copyBytes(value);
}

/** @param {any} identifier @param {string} purpose "generate", "import", or a usage. */
function normalize(identifier, purpose) {
  /** @type {Params} */
  const params = { name: findName(identifier, ALGORITHMS) };
  const algorithm = ALGORITHMS[params.name];
  const list = purpose === "generate" || purpose === "import" ? purpose : "use";
  check(list !== "use" || purpose in algorithm.operations, "NotSupportedError", `${params.name} cannot ${purpose}`);
  for (const entry of algorithm[list] ?? []) {
    const name = entry.replace("?", "");
    const value = isObject(identifier) ? identifier[name] : undefined;
    if (value !== undefined) params[name] = convertParameter(name, value);
    else if (name === entry) throw new TypeError(`${params.name} needs the parameter ${name}`);
  }
  return params;
}

/** The operation for `usage`, if the key allows it. @param {string} usage @param {Identifier} identifier @param {CryptoKey} cryptoKey */
function prepare(usage, identifier, cryptoKey) {
  const key = openKey(cryptoKey);
  const params = normalize(identifier, usage);
  check(params.name === key.algorithm.name, "InvalidAccessError", `the key is for ${key.algorithm.name}`);
  check(key.usages.includes(usage), "InvalidAccessError", `the key is not meant to ${usage}`);
  /** @param {unknown} data @param {Uint8Array} [signature] */
  return (data, signature) => {
    const result = ALGORITHMS[params.name].operations[usage](params, key, data, signature);
    check(result !== undefined, "OperationError", `${params.name} cannot ${usage} with this key, data and parameters`);
    return result;
  };
}

/** @param {string[]} usages @param {string[]} allowed */
function checkUsages([...usages], allowed) {
  for (const usage of usages) check(allowed.includes(usage), "SyntaxError", `this key cannot ${usage}`);
  return USAGES.filter((usage) => usages.includes(usage));
}

/** @param {string} format @param {string} name */
function checkFormat(format, name) {
  if (!FORMATS.includes(format)) throw new TypeError(`the format must be one of ${FORMATS.join(", ")}`);
  check(ALGORITHMS[name].family.formats.includes(format), "NotSupportedError", `${name} keys have no format ${format}`);
}

/** @param {Params} jwk @param {Key} key */
function checkJwk(jwk, { algorithm, usages, extractable }) {
  const { family, operations } = ALGORITHMS[algorithm.name];
  const { kty, crv, alg = algorithm.name === "ECDSA" && `ES${crv.slice(2).replace("521", "512")}` } = family.describe?.(algorithm) ?? {};
  const fits = {
    kty: jwk.kty === kty,
    crv: !crv || jwk.crv === crv,
    alg: !alg || jwk.alg === undefined || jwk.alg === alg || (alg === "Ed25519" && jwk.alg === "EdDSA"),
    use: jwk.use === undefined || usages.length === 0 || jwk.use === ("sign" in operations ? "sig" : "enc"),
    key_ops: jwk.key_ops === undefined || (new Set(jwk.key_ops).size === jwk.key_ops.length && usages.every((usage) => jwk.key_ops.includes(usage))),
    ext: jwk.ext === undefined || jwk.ext || !extractable,
  };
  for (const [name, isValid] of Object.entries(fits)) check(isValid, "DataError", `"${name}" of the JWK does not fit this import`);
}

/** @param {string} format @param {any} data @param {Params} params @param {boolean} extractable @param {string[]} usages */
function importKey(format, data, params, extractable, usages) {
  if (format !== "jwk") data = copyBytes(data);
  else if (!isObject(data) || isBytes(data)) throw new TypeError("a JWK must be an object");
  checkFormat(format, params.name);
  const { family, usages: allowed } = ALGORITHMS[params.name];
  const type = allowed.secret ? "secret" : format === "pkcs8" || data.d !== undefined ? "private" : "public";
  usages = checkUsages(usages, allowed[type]);
  check(family !== PASSWORD || !extractable, "SyntaxError", `${params.name} keys cannot be extractable`);
  const key = { ...family.read(params, format, data), type, extractable: Boolean(extractable), usages };
  if (format === "jwk") checkJwk(data, key);
  return new CryptoKey(INTERNAL, key);
}

/** @param {string} format @param {Key} key */
function exportKey(format, key) {
  const { family } = ALGORITHMS[key.algorithm.name];
  checkFormat(format, key.algorithm.name);
  check(key.extractable, "InvalidAccessError", "this key cannot be exported");
  if (format === "jwk") return { ...family.describe?.(key.algorithm), ...family.write(key, format), ext: true, key_ops: [...key.usages] };
  check((format === "pkcs8") === (key.type === "private"), "InvalidAccessError", `a ${key.type} key has no format ${format}`);
  return copyBytes(family.write(key, format)).buffer;
}

/** @param {Uint8Array} bytes */
function parseJwk(bytes) {
  try { return JSON.parse(decode(bytes)); } catch { throw new DOMException("the unwrapped key is not JSON", "DataError"); }
}

export class SubtleCrypto {
  /** @param {symbol} token */
  constructor(token) { checkInternal(token); }
  /** @param {Identifier} algorithm @param {BufferSource} data */
  async digest(algorithm, data) { return callNative("digest", findName(algorithm, HASH_BITS), bytesOf(data)).buffer; }
  /** @param {Identifier} algorithm @param {CryptoKey} key @param {BufferSource} data */
  async encrypt(algorithm, key, data) { return prepare("encrypt", algorithm, key)(bytesOf(data)).buffer; }
  /** @param {Identifier} algorithm @param {CryptoKey} key @param {BufferSource} data */
  async decrypt(algorithm, key, data) { return prepare("decrypt", algorithm, key)(bytesOf(data)).buffer; }
  /** @param {Identifier} algorithm @param {CryptoKey} key @param {BufferSource} data */
  async sign(algorithm, key, data) { return prepare("sign", algorithm, key)(bytesOf(data)).buffer; }
  /** @param {Identifier} algorithm @param {CryptoKey} key @param {BufferSource} signature @param {BufferSource} data */
  async verify(algorithm, key, signature, data) { return prepare("verify", algorithm, key)(bytesOf(data), bytesOf(signature)); }
  /** @param {Identifier} algorithm @param {CryptoKey} key @param {number | null} length */
  async deriveBits(algorithm, key, length = null) { return prepare("deriveBits", algorithm, key)(length === null ? null : toUnsigned(length, "length", 2 ** 32 - 1)).buffer; }
  /** @param {Identifier} algorithm @param {CryptoKey} key @param {Identifier} derived @param {boolean} extractable @param {string[]} usages */
  async deriveKey(algorithm, key, derived, extractable, usages) {
    const params = normalize(derived, "import");
    const { countBits } = ALGORITHMS[params.name].family;
    check(countBits, "NotSupportedError", `${params.name} keys cannot be derived`);
    return importKey("raw", prepare("deriveKey", algorithm, key)(countBits(normalize(derived, "generate"))), params, extractable, usages);
  }
  /** @param {Identifier} algorithm @param {boolean} extractable @param {string[]} usages */
  async generateKey(algorithm, extractable, usages) {
    const params = normalize(algorithm, "generate");
    const { family, usages: allowed } = ALGORITHMS[params.name];
    check(family.generate, "NotSupportedError", `${params.name} keys cannot be generated`);
    usages = checkUsages(usages, Object.values(allowed).flat());
    const key = { ...family.generate(params), extractable: Boolean(extractable) };
    /** @param {string} type */
    const create = (type, changes = {}) => new CryptoKey(INTERNAL, { ...key, ...changes, type, usages: usages.filter((usage) => allowed[type].includes(usage)) });
    return allowed.secret ? create("secret") : { privateKey: create("private"), publicKey: create("public", { private: undefined, extractable: true }) };
  }
  /** @param {string} format @param {unknown} data @param {Identifier} algorithm @param {boolean} extractable @param {string[]} usages */
  async importKey(format, data, algorithm, extractable, usages) { return importKey(format, data, normalize(algorithm, "import"), extractable, usages); }
  /** @param {string} format @param {CryptoKey} key */
  async exportKey(format, key) { return exportKey(format, openKey(key)); }
  /** @param {string} format @param {CryptoKey} key @param {CryptoKey} wrappingKey @param {Identifier} algorithm */
  async wrapKey(format, key, wrappingKey, algorithm) {
    const wrap = prepare("wrapKey", algorithm, wrappingKey);
    const exported = exportKey(format, openKey(key));
    if (format !== "jwk") return wrap(bytesOf(exported)).buffer;
    const json = JSON.stringify(exported);
    const block = openKey(wrappingKey).algorithm.name === "AES-KW" ? 8 : 1;
    return wrap(encode(json.padEnd(Math.ceil(json.length / block) * block))).buffer;
  }
  /**
   * @param {string} format @param {BufferSource} data @param {CryptoKey} wrappingKey @param {Identifier} algorithm
   * @param {Identifier} unwrapped @param {boolean} extractable @param {string[]} usages
   */
  async unwrapKey(format, data, wrappingKey, algorithm, unwrapped, extractable, usages) {
    const params = normalize(unwrapped, "import");
    const bytes = prepare("unwrapKey", algorithm, wrappingKey)(bytesOf(data));
    return importKey(format, format === "jwk" ? parseJwk(bytes) : bytes, params, extractable, usages);
  }
  /** An extension of Cloudflare Workers. @param {BufferSource} one @param {BufferSource} other */
  timingSafeEqual(one, other) {
    if (one.byteLength !== other.byteLength) throw new TypeError("both need the same length");
    return callNative("equal", bytesOf(one), bytesOf(other));
  }
}

tagClasses(CryptoKey, SubtleCrypto);

export const subtle = new SubtleCrypto(INTERNAL);
