/**
 * The header `tracestate` of W3C Trace Context. Only its valid members travel on: an HTTP client
 * throws on the others.
 *
 * @module
 */

import type { TraceState } from "./api.ts";

const KEY = /^(?:[a-z][a-z0-9_*/-]{0,255}|[a-z0-9][a-z0-9_*/-]{0,240}@[a-z][a-z0-9_*/-]{0,13})$/;
/** Printable ASCII without `,` and `=`, and without a space at the end. */
const VALUE = /^[ -+\--<>-~]{0,255}[!-+\--<>-~]$/;
const MAX_MEMBERS = 32;
/** The length that every system must pass on. */
const MAX_LENGTH = 512;
/** Longer members are the first to be dropped from a header that is too long. */
const LONG_MEMBER = 128;
/** More text than 32 valid members can have is not read. */
const MAX_READ = MAX_MEMBERS * 520;

type Member = readonly [key: string, value: string];

/**
 * Reads a `tracestate`. It drops invalid members and repeated keys, and cuts the list as the standard says.
 *
 * @param text The header.
 * @returns The state; undefined without a valid member.
 */
export function parseTracestate(text: unknown): TraceState | undefined {
  if (typeof text !== "string" || text.length > MAX_READ) return undefined;
  const state = new Members(
    text.split(",").map((member) => {
      const [key = "", ...value] = member.trim().split("=");
      return [key, value.join("=")];
    }),
  );
  return state.serialize() === "" ? undefined : state;
}

class Members implements TraceState {
  readonly #members: Map<string, string> = new Map();

  constructor(members: readonly Member[]) {
    for (const [key, value] of members) {
      const isNew = !this.#members.has(key) && this.#members.size < MAX_MEMBERS;
      if (isNew && KEY.test(key) && VALUE.test(value)) this.#members.set(key, value);
    }
    while (this.serialize().length > MAX_LENGTH) {
      const all = [...this.#members];
      const long = all.findLast((member) => member.join("=").length > LONG_MEMBER);
      this.#members.delete((long ?? all.at(-1)!)[0]);
    }
  }

  get(key: string): string | undefined {
    return this.#members.get(key);
  }

  set(key: string, value: string): TraceState {
    return new Members([[key, value], ...this.#members]);
  }

  unset(key: string): TraceState {
    return new Members([...this.#members].filter(([other]) => other !== key));
  }

  serialize(): string {
    return Array.from(this.#members, (member) => member.join("=")).join(",");
  }
}
