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
  string,
} from "../json.ts";

/** The suite's placeholder for a randomly generated token. */
const ANY_TOKEN = "<any>";

/** Returns the keys that the state of a case describes. */
export function stateOf(state: JsonRecord): KeyState {
  return {
    ready: [
      ...list(state, "ready").map(toListElement),
      ...generateMembers(state, "ready_generate"),
    ],
    processing: list(state, "processing").map(toListElement),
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
  const wanted = stateOf(expected);
  for (const key of ["ready", "processing"] as const) {
    if (!describesKey(expected, key)) continue;
    assert.deepEqual({ [key]: actual[key] }, { [key]: wanted[key] });
  }
  for (const key of ["delayed", "reserved", "deadlines"] as const) {
    if (!describesKey(expected, key)) continue;
    assertSortedSet(actual[key], list(expected, key), key);
  }
  if (member(expected, "notify") !== undefined) {
    assertSameJson(actual.notify, wanted.notify, "notify");
  }
  if (member(expected, "ready_count") !== undefined) {
    assertSameJson(actual.ready.length, number(expected, "ready_count"), "ready_count");
  }
  if (member(expected, "dlq_count") !== undefined) {
    assertSameJson(
      (await fixture.deadLetters()).length,
      number(expected, "dlq_count"),
      "dlq_count",
    );
  }
  if (member(expected, "tokens_distinct") === true) {
    const tokens = actual.deadlines.map(({ member }) => member.slice(0, 32));
    assert.equal(new Set(tokens).size, tokens.length, `a token is repeated: ${tokens}`);
  }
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
    return /^[0-9a-f]{32}:/.test(actual.member) &&
      actual.member.slice(33) === utf8(string(expected, "raw"));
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
