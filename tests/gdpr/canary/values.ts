/**
 * The values that `canary_test.ts` publishes, and the functions that search a text for them.
 * _Marked_ values are in fields that have `x-gdpr-sensitive`. _Readable_ values are not encrypted.
 *
 * @module
 */

import { Buffer } from "node:buffer";

/** The values of the marked fields. */
export const MARKED: { email: string; name: string; notes: { text: string }[] } = {
  email: "zqcanary@zqmailer.eu",
  // Redaction matches any eight consecutive characters of a value. Form encoding leaves no such run
  // in this name, so the name is only redacted if the plugin also searches for its encoded form.
  name: "Zqmaria Zqsmith",
  notes: [{ text: 'zqnotes "zqquoted"' }],
};
/** The marked name of a second user. */
export const OTHER_NAME = "Zqsecond";
/** Finds single words, because a leak may be escaped, or only partly redacted. */
const MARKED_WORD = /zqcanary|zqmailer|zqnotes|zqquoted|zqmaria|zqsmith|zqsecond/gi;

/** One value for each kind of data that the manual lists as readable. */
export const READABLE = {
  id: "readable-id",
  key: "readable-key",
  header: "readable-header",
  unmarked: "readable-unmarked",
  undeclared: "readable-undeclared",
  urn: "urn:babel:users:created",
  jobUrn: "urn:babel:users:report",
} as const;

/** A kind of readable data. */
export type Readable = keyof typeof READABLE;

/** Returns each occurrence of a marked value, with the text around it. */
export function findMarkedValues(text: string): string[] {
  const plain = withDecoded(text);
  const matches = plain.matchAll(MARKED_WORD);
  return Array.from(matches, ({ index }) => plain.slice(Math.max(0, index - 120), index + 40));
}

/** Returns the `kinds` whose value is in the text. */
export function findReadableKinds(text: string, kinds: readonly Readable[]): Readable[] {
  const plain = withDecoded(text);
  return kinds.filter((kind) => plain.includes(READABLE[kind]));
}

/** Appends the decoded form of any base64 or hex, which stores and exports may use for bytes. */
function withDecoded(text: string): string {
  const decode = (pattern: RegExp, encoding: "base64" | "hex"): string[] =>
    Array.from(text.matchAll(pattern), ([run]) => Buffer.from(run, encoding).toString());
  return [text, ...decode(/[\w+/]{16,}/g, "base64"), ...decode(/[\da-f]{16,}/g, "hex")].join("\n");
}
