// @ts-check
/**
 * Adapts declaration files to older compilers, for the tarballs and for an install from a git URL.
 *
 * @module
 */

/**
 * Types that hold from TypeScript 5.6 on, with the libraries ES2022 and DOM alone: before 5.7 `Uint8Array` is
 * not generic, `AsyncDisposable` is in a library of its own, and without the types of Node there is no
 * module `node:buffer`. With only the types of Node, `TextEncoder` and `CryptoKey` are not global types.
 *
 * @param {string} types The text of a `.d.ts` file.
 * @returns {string}
 */
export function widened(types) {
  const text = types
    .replaceAll("Uint8Array<ArrayBuffer>", 'ReturnType<InstanceType<typeof TextEncoder>["encode"]>')
    .replaceAll(/(?<=[:|] )CryptoKey\b/g, "Parameters<typeof crypto.subtle.encrypt>[1]")
    .replace(
      /\bimport (?:type )?\{ *(?:type )?Buffer *\} from "node:buffer";/,
      "type Buffer = typeof globalThis extends { Buffer: { alloc(size: number): infer B } } ? B : Uint8Array;",
    );
  const disposes = /\bAsyncDisposable\b|\basyncDispose\b/.test(text);
  return disposes ? `/// <reference lib="esnext.disposable" />\n${text}` : text;
}
