/**
 * Tests the read-only operations (`features/operations/reading/`, `model/` and
 * `status/diagnose.ts`) on the memory transport.
 *
 * A _ref_ identifies a message in a filter. To _fold_ an error is to mask its variable parts, so
 * that errors with the same cause form one _group_. `deadLetterBodies(n)` builds `m0`, `m1` and so
 * on, of which the odd ones have `data.shop` 1.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, ConnectionError, memory } from "@bq/core";
import { poisonBlock, poisonRecord } from "../../../core/poison.ts";
import { Jobs } from "@bq/core/jobs";
import * as operations from "@bq/core/operations";
import { foldError } from "../../../features/operations/model/fold_error.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  bodiesOn,
  deadLetterBodies,
  deadLetterBody,
  DLQ,
  idsOn,
  publishBodies,
  redrivenBody,
  removeTransportFeatures,
  testWithDeadLetters,
} from "./records.ts";

const { checkEnvelope, diagnose, groups, lookCost, search, stats, trace } = operations;
const POISON_BLOCK = poisonBlock({
  cause: "no JSON",
  originalQueue: "orders",
  attempts: 0,
  failedAtMs: 5,
});

const UNUSUAL_BODIES = [
  poisonRecord(bytes("<xml>"), POISON_BLOCK),
  '{"job":"u","meta":{"schema_version":2}}',
  redrivenBody("moved by the broker"),
  Uint8Array.of(0xff, 0),
  "",
  `${"[".repeat(2_000)}${"]".repeat(2_000)}`,
  '{"job":7,"data":[],"meta":{"created_at":1e300},"dead_letter":{"reason":1,"failed_at":"x"}}',
  deadLetterBody("huge", { data: `{"s":"${"x".repeat(5_000)}"}` }),
];

testWithDeadLetters(
  "search() returns malformed bodies with their problem, and finds each again by its ref",
  UNUSUAL_BODIES,
  async (bq) => {
    const found = await Array.fromAsync(search(bq, DLQ));
    assert.deepEqual(found.map(({ problem }) => problem), [
      "the record wraps a body that is no envelope, in its member 'raw'",
      "meta.schema_version is not 1",
      null,
      "the body is not valid UTF-8",
      "the body is empty",
      "the body is no JSON object",
      "data is not an object but []; PHP's json_encode writes {} for (object) []",
      `the body has ${UNUSUAL_BODIES[7]!.length} bytes, limits.maxBytes is 4096`,
    ]);
    const [poison, , movedByBroker, , , , wrongTypes, oversized] = found;
    assert.equal(poison!.deadLetter?.reason, "poison");
    assert.equal(movedByBroker!.deadLetter, null);
    assert.equal(wrongTypes!.createdAtMs, null);
    assert.equal(oversized!.data, null);

    for (const { ref, body } of found) {
      const foundByRef = await Array.fromAsync(search(bq, DLQ, { where: `ref:${ref}` }));
      assert.deepEqual(foundByRef.map(({ body }) => body), [body]);
    }
  },
  { limits: { maxBytes: 4_096 } },
);

testWithDeadLetters(
  "search() stops at max, and resumes after a cursor",
  deadLetterBodies(9),
  async (bq) => {
    const options = { where: "data.shop:1", max: 2 };
    const first = await Array.fromAsync(search(bq, DLQ, options));
    const next = await Array.fromAsync(search(bq, DLQ, { ...options, after: first[1]!.cursor }));
    assert.deepEqual([...first, ...next].map(({ id }) => id), ["m1", "m3", "m5", "m7"]);
  },
);

testWithDeadLetters(
  "groups() rejects with the abort reason when its signal aborts during the scan",
  deadLetterBodies(600),
  async (bq) => {
    const stop = new AbortController();
    const onProgress = (): void => stop.abort(new Error("enough"));
    await assert.rejects(groups(bq, DLQ, { signal: stop.signal, onProgress }), /enough/);
  },
);

testWithDeadLetters(
  "if the transport cannot peek, operations read messages only with the receive option",
  deadLetterBodies(120),
  async (bq) => {
    assert.equal(lookCost(bq), undefined);
    removeTransportFeatures(bq, "peek", "remove");
    assert.match(lookCost(bq)!, /receives each message/);
    await assert.rejects(groups(bq, DLQ), { code: "unsupported", message: /'receive'/ });
    await assert.rejects(trace(bq, "t"), { code: "unsupported" });
    assert.equal((await stats(bq, { queues: [DLQ] }))[0]!.oldestAgeMs, null);

    // `bodiesOn` passes `receive: true`.
    assert.deepEqual(await bodiesOn(bq, DLQ), deadLetterBodies(120));
    assert.deepEqual(await bq.size(DLQ), { ready: 120, delayed: 0, inFlight: 0 });
  },
);

const FOLDED_BY_ERROR = {
  "Order 1042 timed out after 3000ms": "Order <n> timed out after <n>ms",
  "no user 0b5e7c1a-aaaa-4bbb-8ccc-deadbeefcafe (ann+1@example.com)": "no user <id> (<email>)",
  "connect ECONNREFUSED 10.0.3.7:5432": "connect ECONNREFUSED <n>",
  "charge ch_3NqK2x failed at 2026-01-02T03:04:05.678Z": "charge <id> failed at <id>",
  "S3 refuses utf8 and sha256\n  for 12.50": "S3 refuses utf8 and sha256 for <n>",
  "SKU-12 is gone": "SKU-<n> is gone",
  "HTTP 503 for order 17": "HTTP 503 for order <n>",
  "HTTP/1.1 400 for order 404": "HTTP/1.1 400 for order <n>",
  "Request failed with status code 429": "Request failed with status code 429",
  '{"statusCode":502,"id":5021}': '{"statusCode":502,"id":<n>}',
  "the bank answered 402, after 300 ms": "the bank answered 402, after <n> ms",
  "the query returned 500 rows": "the query returned <n> rows",
  "SQLSTATE[40001]: row 9": "SQLSTATE[40001]: row <n>",
  "exit code 137, zip code 10115": "exit code 137, zip code <n>",
  "http://127.0.0.1:8080 is down": "http://<n> is down",
  "no stock\n    at reserve (file:///shop.ts:4:9)": "no stock",
};

for (const [error, folded] of Object.entries(FOLDED_BY_ERROR)) {
  test(`foldError() folds ${JSON.stringify(error)} to ${JSON.stringify(folded)}`, () => {
    assert.equal(foldError(error), folded);
  });
}

test("foldError() truncates a long error to 200 characters and an ellipsis", () => {
  assert.equal(foldError("x".repeat(1_000_000)).length, 201);
});

testWithDeadLetters("groups() counts each cause, and its filter selects exactly that group", [
  ...UNUSUAL_BODIES,
  ...[30, 10, 20].map((n) =>
    deadLetterBody(`t${n}`, { block: { error: `late by ${n} s`, failed_at: n } })
  ),
  deadLetterBody("star", { urn: "urn:babel:*", block: { error: 'it\'s "*"\n\x1b[0m, C:\\u1234' } }),
  deadLetterBody("short", { urn: "orders:created", block: { error: "late by 1 s" } }),
], async (bq) => {
  const result = await groups(bq, DLQ);
  const { error, count, firstAtMs, lastAtMs, sample } = result.groups[0]!;
  assert.deepEqual({ error, count, firstAtMs, lastAtMs }, {
    error: "late by <n> s",
    count: 3,
    firstAtMs: 10,
    lastAtMs: 30,
  });
  assert.equal(sample.id, "t30");
  // The queue has the 8 unusual bodies and 5 more.
  assert.equal(result.examined, 13);
  assert.equal(result.matched, 13);

  for (const { filter, count } of result.groups) {
    assert.equal((await idsOn(bq, DLQ, filter)).length, count, filter);
  }

  // A group's filter includes the `where` that produced the group.
  const [narrowed] = (await groups(bq, DLQ, { where: "id:t10,t20" })).groups;
  assert.deepEqual(await idsOn(bq, DLQ, narrowed!.filter), ["t10", "t20"]);
});

/** Encodes a number as letters, so that `foldError` does not mask it. */
function toLetters(n: number): string {
  return String(n).replace(/\d/g, (digit) => "ghijklmnop"[Number(digit)]!);
}

testWithDeadLetters(
  "groups() keeps at most 1,000 groups, including a large group at the end of the queue",
  [
    ...Array.from(
      { length: 2_500 },
      (_, n) => deadLetterBody("x", { block: { error: toLetters(n) } }),
    ),
    ...Array.from({ length: 40 }, () => deadLetterBody("y", { block: { error: "common" } })),
  ],
  async (bq) => {
    const { groups: found, matched, ungrouped } = await groups(bq, DLQ);
    assert.equal(found.length, 1_000);
    assert.equal(found[0]!.error, "common");
    assert.equal(found[0]!.count, 40);
    assert.equal(matched, 2_540);
    // The other 999 groups each contain one of the 2,500 unique errors.
    assert.equal(ungrouped, 2_500 - 999);
  },
);

testWithDeadLetters(
  "stats() lists every queue, including a queue that has only dead letters",
  deadLetterBodies(2),
  async (bq, clock) => {
    await publishBodies(bq, "mail", [redrivenBody("a", { createdAtMs: clock.now() })]);
    await bq.publish("urn:babel:mail:send", {}, { queue: "mail", delayMs: 60_000 });
    await clock.advance(5_000);
    const emptyStats = { ready: 0, delayed: 0, inFlight: 0, deadLetters: 0, oldestAgeMs: null };
    assert.deepEqual(await stats(bq), [
      {
        ...emptyStats,
        queue: "mail",
        deadLetterQueue: "mail.dlq",
        ready: 1,
        delayed: 1,
        oldestAgeMs: 5_000,
      },
      { ...emptyStats, queue: "orders", deadLetterQueue: DLQ, deadLetters: 2 },
    ]);
  },
);

testWithDeadLetters(
  "stats() asks for queue names if the transport cannot list its queues",
  deadLetterBodies(2),
  async (bq) => {
    removeTransportFeatures(bq, "queues");
    await assert.rejects(stats(bq), { code: "unsupported", message: /specify the queue names/ });
  },
);

testWithDeadLetters(
  "stats() returns the error of a queue that it cannot count, instead of rejecting",
  deadLetterBodies(2),
  async (bq) => {
    removeTransportFeatures(bq, "queues");
    bq.transport.size = () => Promise.reject(new Error("no such queue"));
    const [failed] = await stats(bq, { queues: ["x"] });
    assert.equal(failed!.error?.message, "no such queue");
    assert.equal(failed!.deadLetters, null);
  },
);

testWithDeadLetters("trace() finds an exact trace id on all or the given queues, oldest first", [
  deadLetterBody("second", { trace: "a b*", createdAtMs: 2 }),
  deadLetterBody("other", { trace: "a bc" }),
], async (bq) => {
  await publishBodies(
    bq,
    "mail",
    [3, 1].map((n) => redrivenBody(`m${n}`, { trace: "a b*", createdAtMs: n })),
  );
  assert.deepEqual((await trace(bq, "a b*")).map(({ id }) => id), ["m1", "second", "m3"]);
  assert.deepEqual((await trace(bq, "a b*", { queues: ["orders"] })).map(({ id }) => id), [
    "second",
  ]);
});

const VALID_BODY = redrivenBody("a");
/** `expected` lists the level and the contract rule of each finding. */
const ENVELOPE_CASES = [
  { what: "a valid envelope", body: VALID_BODY, expected: "" },
  { what: "a valid dead letter", body: deadLetterBody("a"), expected: "" },
  { what: "invalid JSON", body: "{", expected: "error C44" },
  { what: "a missing URN", body: "{}", expected: "error C45" },
  { what: "a byte order mark", body: `\ufeff${VALID_BODY}`, expected: "error C1" },
  { what: "invalid UTF-8", body: Uint8Array.of(0xff), expected: "error C66" },
  { what: "an array as data", body: redrivenBody("a", { data: "[]" }), expected: "error C35" },
  {
    what: "a number that overflows",
    body: redrivenBody("a", { data: '{"n":1e999}' }),
    expected: "error C70",
  },
  {
    what: "deeply nested data",
    body: redrivenBody("a", { data: `{"n":${"[".repeat(1_000)}${"]".repeat(1_000)}}` }),
    expected: "error C68",
  },
  { what: "a blank URN", body: redrivenBody("a", { urn: " " }), expected: "error C45" },
  {
    what: "attempts with a decimal point",
    body: VALID_BODY.replace('"attempts":0', '"attempts":1.0'),
    expected: "error C46",
  },
  {
    what: "an unknown schema_version",
    body: VALID_BODY.replace('"schema_version":1', '"schema_version":2'),
    expected: "error C47",
  },
  {
    what: "a string as schema_version",
    body: VALID_BODY.replace('"schema_version":1', '"schema_version":"1"'),
    expected: "error C46",
  },
  {
    what: "timestamp in place of trace_id",
    body: VALID_BODY.replace('"trace_id"', '"timestamp"'),
    expected: "warning C48, warning C32",
  },
  {
    what: "a urn that differs from job",
    body: VALID_BODY.replace("{", '{"urn":"x",'),
    expected: "warning C27",
  },
  {
    what: "a urn alongside a numeric job",
    body: VALID_BODY.replace('"job"', '"job":1,"urn"'),
    expected: "warning C26",
  },
];

for (const { what, body, expected } of ENVELOPE_CASES) {
  test(`checkEnvelope() reports ${expected || "nothing"} for ${what}`, () => {
    const findings = checkEnvelope(body).map(({ level, rule }) => `${level} ${rule}`);
    assert.equal(findings.join(", "), expected);
  });
}

test("checkEnvelope() names limits.maxBytes for an oversized body", () => {
  assert.match(checkEnvelope(VALID_BODY, { maxBytes: 10 })[0]!.message, /limits.maxBytes/);
});

testWithDeadLetters(
  "diagnose() adds dead letters and a backlog to the broker's findings",
  deadLetterBodies(2),
  async (bq, clock) => {
    await publishBodies(bq, "orders", [redrivenBody("old", { createdAtMs: clock.now() })]);
    await clock.advance(3_600_000);
    bq.transport.diagnose = ({ queues }) =>
      Promise.resolve([{ level: "error", check: "own", message: queues[0]!.deadLetterQueue }]);
    const findings = await diagnose(bq);
    assert.deepEqual(findings.map(({ check }) => check), [
      "connection",
      "own",
      "deadLetters",
      "backlog",
    ]);
    assert.equal(findings[1]!.message, DLQ);
    assert.match(findings[3]!.message, /is 60 minutes old/);

    // If the broker's check fails, its error becomes the finding.
    bq.transport.diagnose = () => Promise.reject(new Error("no permission"));
    assert.equal((await diagnose(bq))[1]!.message, "no permission.");
  },
);

test("diagnose() reports a refused login as a finding", async () => {
  const bq = new BabelQueue(memory());
  try {
    bq.transport.open = () =>
      Promise.reject(new ConnectionError("wrong password", { fatal: true }));
    const findings = (await diagnose(bq)).map(({ level, check }) => ({ level, check }));
    assert.deepEqual(findings, [{ level: "error", check: "login" }]);
  } finally {
    await bq.close();
  }
});

function createClientWithCompanion(): { bq: BabelQueue; warnings: string[] } {
  const warnings: string[] = [];
  const bq = new BabelQueue(memory(), {
    companion: true,
    onEvent(event) {
      if (event.type === "warning") warnings.push(event.message);
    },
  });
  return { bq, warnings };
}

test("searches, exports and groups() warn that a field looks encrypted only if nothing matches", async () => {
  const { bq, warnings } = createClientWithCompanion();
  const ciphertexts = ["one", "two"].map((word) => btoa(word.repeat(12)));
  for (const user of ciphertexts) {
    await bq.publish("urn:babel:mail:send", { user });
    await bq.publish("urn:babel:mail:send", { user }, { delayMs: 600_000, cancelable: true });
  }
  const { search, searchTimers, exportMessages, exportTimers, groups } = operations;
  for (const read of [search, searchTimers, exportMessages, exportTimers, groups]) {
    const countWarnings = async (where: string) => {
      const result = await read(bq, "default", { where });
      if (Symbol.asyncIterator in result) await Array.fromAsync<unknown>(result);
      return warnings.splice(0).filter((warning) =>
        /^(data.user looks|Some fields look) encrypted/.test(warning)
      ).length;
    };
    assert.deepEqual(
      {
        field: await countWarnings("data.user:ada"),
        nestedField: await countWarnings("data.user.address.city:London"),
        freeText: await countWarnings("ada@example.com"),
        found: await countWarnings(`data.user=${ciphertexts[1]}`),
      },
      { field: 1, nestedField: 1, freeText: 1, found: 0 },
      read.name,
    );
  }
  await bq.close();
});

testWithDeadLetters(
  "planDrop() warns with the number of delayed messages if the broker hides them from a peek",
  [],
  async (bq) => {
    for (const customer of [7, 8]) {
      await bq.publish("urn:babel:mail:send", { customer }, { delayMs: 600_000 });
    }
    const plan = () => operations.planDrop(bq, "default", { where: "data.customer:7" });
    assert.deepEqual((await plan()).warnings, []);
    Object.assign(bq.transport, { forLooks: { peekHidesDelayed: true } });
    assert.match(
      (await plan()).warnings.join(),
      /The broker hides delayed messages and retries of 'default' \(currently 2\)/,
    );
  },
);

test("an export warns once about the jobs or schedules that it leaves behind, and only if there are any", async () => {
  const urn = "urn:babel:mail:send";
  const { bq, warnings } = createClientWithCompanion();
  const warningSubjectsOf = async (read: typeof operations.exportTimers) => {
    await Array.fromAsync(read(bq, "default"));
    return warnings.splice(0).flatMap((text) =>
      /contains .*?(jobs|schedule)/.exec(text)?.[1] ?? []
    );
  };
  const exportWarnings = async () => ({
    messages: await warningSubjectsOf(operations.exportMessages),
    timers: await warningSubjectsOf(operations.exportTimers),
  });
  await bq.publish(urn, {});
  await bq.publish(urn, {}, { delayMs: 600_000, cancelable: true });
  assert.deepEqual(await exportWarnings(), { messages: [], timers: [] });

  const jobs = new Jobs(bq);
  for (const name of ["one", "two"]) {
    await jobs.publish(urn, {});
    await jobs.publish(urn, {}, { messageId: name, delayMs: 600_000 });
    await bq.schedule(name, { everyMs: 86_400_000 }, urn, {});
  }
  assert.deepEqual(await exportWarnings(), { messages: ["jobs"], timers: ["schedule", "jobs"] });
  await bq.close();
});
