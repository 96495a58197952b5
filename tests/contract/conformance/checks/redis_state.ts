/**
 * Converts the conformance suite's description of a queue's Redis keys to the fixture's `KeyState`,
 * and compares it with the server's keys. `redis.ts` uses it for the section `redis_layout`.
 *
 * The fixture represents bytes as Latin-1 strings, and `utf8()` converts text to that form. A
 * member of `deadlines` is `<token>:<body>`, where the token is 32 hex digits.
 *
 * @module
 */

import assert from "node:assert/strict";
import { text } from "../../../fixtures/bytes.ts";
import {
  type Fixture,
  type KeyState,
  type Scored,
  utf8,
} from "../../../transports/redis/fixture.ts";
import {
  assertSameJson,
  isRecord,
  type JsonRecord,
  list,
  member,
  number,
  record,
  sameJson,
  string,
} from "../json.ts";

/** The suite's placeholder for a randomly generated token. */
const ANY_TOKEN = "<any>";

/** Returns the keys that the state of a case describes. */
export function stateOf(state: JsonRecord): KeyState {
  return {
    ready: listOf(state, "ready"),
    processing: listOf(state, "processing"),
    delayed: [
      ...list(state, "delayed").map(toScoredMember),
      ...generateMembers(state, "delayed_generate").map((item) => ({
        member: item,
        score: number(record(state, "delayed_generate"), "score"),
      })),
    ],
    reserved: list(state, "reserved").map(toScoredMember),
    deadlines: list(state, "deadlines").map(toScoredMember),
    notify: member(state, "notify") === undefined ? 0 : number(state, "notify"),
  };
}

/** Compares the keys with those that a step expects, and ignores other keys. */
export async function assertState(fixture: Fixture, expected: JsonRecord): Promise<void> {
  const actual = await fixture.readKeys();
  for (const key of ["ready", "processing"] as const) {
    if (!describesKey(expected, key)) continue;
    assert.deepEqual({ [key]: actual[key] }, { [key]: listOf(expected, key) });
  }
  for (const key of ["ready", "processing"] as const) {
    if (member(expected, `${key}_json`) === undefined) continue;
    const bodies: unknown[] = actual[key].map((body) => JSON.parse(latinToUtf8(body)));
    assertSameJson(bodies, list(expected, `${key}_json`), key);
  }
  for (const key of ["delayed", "reserved", "deadlines"] as const) {
    if (!describesKey(expected, key)) continue;
    assertSortedSet(actual[key], list(expected, key), key);
  }
  if (member(expected, "notify") !== undefined) {
    assertSameJson(actual.notify, number(expected, "notify"), "notify");
  }
  if (member(expected, "ready_count") !== undefined) {
    assertSameJson(actual.ready.length, number(expected, "ready_count"), "ready_count");
  }
  for (const [name, key] of Object.entries(deadLetterKeysOf(fixture))) {
    if (member(expected, name) === undefined) continue;
    assertSameJson((await fixture.list(key)).length, number(expected, name), name);
  }
  if (member(expected, "tokens_distinct") === true) {
    const tokens = actual.deadlines.map(({ member }) => member.slice(0, 32));
    assert.equal(new Set(tokens).size, tokens.length, `a token is repeated: ${tokens}`);
  }
}

/** Returns the list whose length each of the suite's dead-letter counts describes. */
function deadLetterKeysOf({ queue, options }: Fixture): Record<string, string> {
  const legacyKey = `${queue}.dlq`;
  const zsetKey = `queues:${queue}.dlq`;
  const [key, otherKey] = options.layout === "zset" ? [zsetKey, legacyKey] : [legacyKey, zsetKey];
  return { dlq_count: key, dlq_notify_count: `${key}:notify`, other_layout_dlq_count: otherKey };
}

function describesKey(expected: JsonRecord, key: string): boolean {
  return member(expected, key) !== undefined ||
    member(expected, `${key}_generate`) !== undefined;
}

/** Asserts that a sorted set has exactly the expected members and scores, in any order. */
function assertSortedSet(
  actual: readonly Scored[],
  expected: readonly unknown[],
  key: string,
): void {
  assertSameJson(actual.length, expected.length, `the number of members of ${key}`);
  const unmatched = [...actual];
  for (const item of expected) {
    assert.ok(isRecord(item), "a member is not an object");
    const index = unmatched.findIndex((candidate) => matches(candidate, item));
    assert.ok(
      index >= 0,
      `${key} is missing ${JSON.stringify(item)} among ${JSON.stringify(unmatched)}`,
    );
    unmatched.splice(index, 1);
  }
}

function matches(actual: Scored, expected: JsonRecord): boolean {
  if (actual.score !== scoreOf(expected)) return false;
  const json = member(expected, "member_json") ?? member(expected, "body_json");
  if (json !== undefined) {
    try {
      assertSameJson(JSON.parse(latinToUtf8(actual.member)), json, "the member");
      return true;
    } catch {
      return false;
    }
  }
  if (member(expected, "token") === ANY_TOKEN) {
    if (!/^[0-9a-f]{32}:/.test(actual.member)) return false;
    const raw = actual.member.slice(33);
    return Object.hasOwn(expected, "raw_json")
      ? sameJson(JSON.parse(latinToUtf8(raw)), expected["raw_json"])
      : raw === utf8(string(expected, "raw"));
  }
  return actual.member === toScoredMember(expected).member;
}

function toScoredMember(value: unknown): Scored {
  assert.ok(isRecord(value), "a member is not an object");
  const token = member(value, "token");
  const json = member(value, "member_json") ?? member(value, "body_json");
  return {
    member: typeof token === "string"
      ? `${token}:${utf8(string(value, "raw"))}`
      : json === undefined
      ? utf8(string(value, "member"))
      : utf8(JSON.stringify(json)),
    score: scoreOf(value),
  };
}

function scoreOf(value: JsonRecord): number {
  return member(value, "score") === "+inf" ? Infinity : number(value, "score");
}

function listOf(state: JsonRecord, key: "ready" | "processing"): string[] {
  return [...list(state, key).map(toListElement), ...generateMembers(state, `${key}_generate`)];
}

function toListElement(value: unknown): string {
  assert.ok(typeof value === "string", "a member is not a string");
  return utf8(value);
}

/**
 * Expands a rule such as `ready_generate` into `count` members, replacing `%03d` with each index.
 */
function generateMembers(state: JsonRecord, name: string): string[] {
  const rule = member(state, name);
  if (!isRecord(rule)) return [];
  const pattern = string(rule, "member");
  return Array.from(
    { length: number(rule, "count") },
    (_, index) => pattern.replace("%03d", String(index).padStart(3, "0")),
  );
}

function latinToUtf8(value: string): string {
  return text(Uint8Array.from(value, (character) => character.charCodeAt(0)));
}
