/**
 * Parses the W3C Trace Context header `tracestate`, a list of `key=value` _members_. Only valid
 * members are propagated, because an HTTP client that forwards the header throws on invalid ones.
 *
 * @module
 */

import type { TraceState } from "./api.ts";

/** A simple key, or `tenant@system`. */
const VALID_KEY =
  /^(?:[a-z][a-z0-9_*/-]{0,255}|[a-z0-9][a-z0-9_*/-]{0,240}@[a-z][a-z0-9_*/-]{0,13})$/;
/** Printable ASCII except `,` and `=`, with no trailing space. */
const VALID_VALUE = /^[ -+\--<>-~]{0,255}[!-+\--<>-~]$/;
const MAX_MEMBERS = 32;
/** The header length that the standard requires every system to propagate. */
const MAX_HEADER_LENGTH = 512;
/** When the header is too long, members longer than this are dropped first. */
const LONG_MEMBER_LENGTH = 128;
/** A longer header is ignored. A valid member, with separators, fits in 520 characters. */
const MAX_INPUT_LENGTH = MAX_MEMBERS * 520;

type Member = readonly [key: string, value: string];

/**
 * Parses a `tracestate` header. It drops invalid members and repeated keys, and truncates the list
 * as the standard prescribes. Returns `undefined` if no member remains.
 */
export function parseTracestate(text: unknown): TraceState | undefined {
  if (typeof text !== "string" || text.length > MAX_INPUT_LENGTH) return undefined;
  const state = new Members(
    text.split(",").map((member) => {
      const [key = "", ...valueParts] = member.trim().split("=");
      return [key, valueParts.join("=")];
    }),
  );
  return state.serialize() === "" ? undefined : state;
}

/** An immutable list of valid members. If a key is repeated, its first valid member wins. */
class Members implements TraceState {
  readonly #members: Map<string, string> = new Map();

  constructor(members: readonly Member[]) {
    for (const [key, value] of members) {
      const isNewAndFits = !this.#members.has(key) && this.#members.size < MAX_MEMBERS;
      if (isNewAndFits && VALID_KEY.test(key) && VALID_VALUE.test(value)) {
        this.#members.set(key, value);
      }
    }
    while (this.serialize().length > MAX_HEADER_LENGTH) {
      const entries = [...this.#members];
      const lastLongMember = entries.findLast((member) =>
        member.join("=").length > LONG_MEMBER_LENGTH
      );
      this.#members.delete((lastLongMember ?? entries.at(-1)!)[0]);
    }
  }

  get(key: string): string | undefined {
    return this.#members.get(key);
  }

  /** Puts the member first, as the standard requires, which also overrides the key's old value. */
  set(key: string, value: string): TraceState {
    return new Members([[key, value], ...this.#members]);
  }

  unset(key: string): TraceState {
    return new Members([...this.#members].filter(([otherKey]) => otherKey !== key));
  }

  serialize(): string {
    return Array.from(this.#members, (member) => member.join("=")).join(",");
  }
}
