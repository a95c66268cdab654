// As much DER as the SPKI and PKCS #8 key formats need.

import { check } from "./crypto.js";
import { fromHex, joined, toHex } from "./text.js";

export const [INTEGER, BIT_STRING, OCTET_STRING, SEQUENCE] = [0x02, 0x03, 0x04, 0x30];

/** @param {number} tag @param {ArrayLike<number>[]} parts @returns {Uint8Array} */
export function writeElement(tag, ...parts) {
  const length = parts.reduce((sum, part) => sum + part.length, 0);
  check(length <= 0xffff, "DataError", "the key is too large");
  const head = length < 0x80 ? [length] : length <= 0xff ? [0x81, length] : [0x82, length >> 8, length & 0xff];
  return joined([[tag], head, ...parts]);
}

/** The contents of the first elements in `bytes`, which must have these tags. @param {Uint8Array} bytes @param {number[]} tags */
export function readElements(bytes, ...tags) {
  let at = 0;
  return tags.map((tag) => {
    const [found, size] = [bytes[at++], bytes[at++]];
    const length = size < 0x80 ? size : size === 0x81 ? bytes[at++] : size === 0x82 ? bytes[at++] * 256 + bytes[at++] : NaN;
    check(found === tag && at + length <= bytes.length, "DataError", "the key is not valid DER of this format");
    return bytes.subarray(at, at += length);
  });
}

/** @param {Uint8Array} bytes @param {number[]} tags */
export const readSequence = (bytes, ...tags) => readElements(readElements(bytes, SEQUENCE)[0], ...tags);

/** @param {Uint8Array} number */
export const trimZeros = (number) => number.subarray(number.findIndex((byte) => byte !== 0));

/** @param {ArrayLike<number>} number Unsigned, and without leading zeros. */
export const writeInteger = (number) => writeElement(INTEGER, number[0] >= 0x80 ? [0] : [], number);

/** @param {string} format @param {string} identifier The AlgorithmIdentifier, in hex. @param {Uint8Array} key */
export function writeKeyInfo(format, identifier, key) {
  const algorithm = writeElement(SEQUENCE, fromHex(identifier));
  if (format === "spki") return writeElement(SEQUENCE, algorithm, writeElement(BIT_STRING, [0], key));
  return writeElement(SEQUENCE, writeInteger([0]), algorithm, writeElement(OCTET_STRING, key));
}

/** @param {string} format @param {string} identifier @param {Uint8Array} bytes */
export function readKeyInfo(format, identifier, bytes) {
  const tags = format === "spki" ? [SEQUENCE, BIT_STRING] : [INTEGER, SEQUENCE, OCTET_STRING];
  const [algorithm, key] = readSequence(bytes, ...tags).slice(-2);
  check(toHex(algorithm) === identifier, "DataError", "the key is for another algorithm or curve");
  return format === "spki" ? key.subarray(1) : key;
}
