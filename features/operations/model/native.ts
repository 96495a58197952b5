/**
 * Converts a message's broker-specific properties to and from JSON, for exports. A value that JSON
 * cannot represent becomes an object with a single tag, such as `{ "$bigint": "1" }`. A real key
 * that begins with `$` is escaped with a second `$`.
 *
 * @module
 */

import { isBytes } from "../../../core/bytes.ts";
import { fromBase64, toBase64Text } from "../../../core/base64.ts";

/** Returns a value's JSON form. Keys are sorted, so that equal values serialize identically. */
export function toJsonForm(value: unknown): unknown {
  if (isBytes(value)) return { $bytes: toBase64Text(value) };
  if (value instanceof Date) return { $date: String(value.getTime()) };
  if (typeof value === "bigint") return { $bigint: String(value) };
  if (typeof value === "number" && !Number.isFinite(value)) return { $number: String(value) };
  if (Array.isArray(value)) return value.map(toJsonForm);
  if (typeof value !== "object" || value === null) return value;
  const members = Object.entries(value).filter(([, member]) => member !== undefined)
    .sort(([left], [right]) => left < right ? -1 : 1);
  return Object.fromEntries(
    members.map(([name, member]) => [name.startsWith("$") ? `$${name}` : name, toJsonForm(member)]),
  );
}

export function fromJsonForm(jsonForm: unknown): unknown {
  if (Array.isArray(jsonForm)) return jsonForm.map(fromJsonForm);
  if (typeof jsonForm !== "object" || jsonForm === null) return jsonForm;
  const members = Object.entries(jsonForm);
  const [tag, text] = members[0] ?? [];
  if (tag === "$bytes") return fromBase64(text);
  if (tag === "$date") return new Date(Number(text));
  if (tag === "$bigint") return BigInt(text);
  if (tag === "$number") return Number(text);
  return Object.fromEntries(
    members.map(([name, member]) => [name.replace(/^\$/, ""), fromJsonForm(member)]),
  );
}
