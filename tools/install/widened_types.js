// @ts-check
/**
 * Adapts declaration files to older compilers, for the tarballs and for installs from a git URL.
 *
 * @module
 */

/**
 * Rewrites declarations to compile on TypeScript 5.6 or later with only the ES2022 and DOM libs.
 *
 * - Before 5.7, `Uint8Array` is not generic, so the type is taken from `TextEncoder.encode`.
 * - With Node's types but no DOM lib, `TextEncoder` and `CryptoKey` are not global types, so they
 *   are derived from global values.
 * - Without Node's types, `node:buffer` does not exist, so `Buffer` falls back to `Uint8Array`.
 * - `AsyncDisposable` is in a separate lib, so a file that uses it gets a reference to that lib.
 *
 * @param {string} declarations The text of a `.d.ts` file.
 * @returns {string}
 */
export function widened(declarations) {
  const rewritten = declarations
    .replaceAll("Uint8Array<ArrayBuffer>", 'ReturnType<InstanceType<typeof TextEncoder>["encode"]>')
    .replaceAll(/(?<=[:|] )CryptoKey\b/g, "Parameters<typeof crypto.subtle.encrypt>[1]")
    .replace(
      /\bimport (?:type )?\{ *(?:type )?Buffer *\} from "node:buffer";/,
      "type Buffer = typeof globalThis extends { Buffer: { alloc(size: number): infer B } } ? B : Uint8Array;",
    );
  const usesDisposable = /\bAsyncDisposable\b|\basyncDispose\b/.test(rewritten);
  return usesDisposable ? `/// <reference lib="esnext.disposable" />\n${rewritten}` : rewritten;
}
