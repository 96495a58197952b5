/**
 * The operations that only look, on the memory transport.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, ConnectionError, memory } from "@bq/core";
import { poisonBlock, poisonRecord } from "@bq/core/codec";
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
const block = poisonBlock({
  cause: "no JSON",
  originalQueue: "orders",
  attempts: 0,
  failedAtMs: 5,
});

const ODD = [
  poisonRecord(bytes("<xml>"), block),
  '{"job":"u","meta":{"schema_version":2}}',
  redrivenBody("moved by the broker"),
  Uint8Array.of(0xff, 0),
  "",
  `${"[".repeat(2_000)}${"]".repeat(2_000)}`,
  '{"job":7,"data":[],"meta":{"created_at":1e300},"dead_letter":{"reason":1,"failed_at":"x"}}',
  deadLetterBody("huge", { data: `{"s":"${"x".repeat(5_000)}"}` }),
];

testWithDeadLetters(
  "search() finds any bytes, and says why they are no envelope",
  ODD,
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
      `the body has ${ODD[7]!.length} bytes, limits.maxBytes is 4096`,
    ]);
    assert.deepEqual([found[0]!.deadLetter?.reason, found[2]!.deadLetter], ["poison", null]);
    assert.deepEqual([found[6]!.createdAtMs, found[7]!.data], [null, null]);
    for (const { ref, body } of found) {
      const again = await Array.fromAsync(search(bq, DLQ, { where: `ref:${ref}` }));
      assert.deepEqual(again.map(({ body }) => body), [body]);
    }
  },
  { limits: { maxBytes: 4_096 } },
);

testWithDeadLetters(
  "search() stops at max, and continues behind a cursor",
  deadLetterBodies(9),
  async (bq) => {
    const look = { where: "data.shop:1", max: 2 };
    const first = await Array.fromAsync(search(bq, DLQ, look));
    const next = await Array.fromAsync(search(bq, DLQ, { ...look, after: first[1]!.cursor }));
    assert.deepEqual([...first, ...next].map(({ id }) => id), ["m1", "m3", "m5", "m7"]);
  },
);

testWithDeadLetters(
  "a reader rejects with the reason of its signal",
  deadLetterBodies(600),
  async (bq) => {
    const stop = new AbortController();
    const onProgress = (): void => stop.abort(new Error("enough"));
    await assert.rejects(groups(bq, DLQ, { signal: stop.signal, onProgress }), /enough/);
  },
);

testWithDeadLetters(
  "a reader receives only when it is asked to",
  deadLetterBodies(120),
  async (bq) => {
    assert.equal(lookCost(bq), undefined);
    removeTransportFeatures(bq, "peek", "remove");
    assert.match(lookCost(bq)!, /receives each message/);
    await assert.rejects(groups(bq, DLQ), { code: "unsupported", message: /'receive'/ });
    await assert.rejects(trace(bq, "t"), { code: "unsupported" });
    assert.equal((await stats(bq, { queues: [DLQ] }))[0]!.oldestAgeMs, null);
    assert.deepEqual(await bodiesOn(bq, DLQ), deadLetterBodies(120));
    assert.deepEqual(await bq.size(DLQ), { ready: 120, delayed: 0, inFlight: 0 });
  },
);

test("an error is folded to its cause", () => {
  const cases = {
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
  assert.deepEqual(Object.keys(cases).map(foldError), Object.values(cases));
  assert.equal(foldError("x".repeat(1_000_000)).length, 201);
});

testWithDeadLetters("groups() counts each cause, and its filter selects exactly that group", [
  ...ODD,
  ...[30, 10, 20].map((n) =>
    deadLetterBody(`t${n}`, { block: { error: `late by ${n} s`, failed_at: n } })
  ),
  deadLetterBody("star", { urn: "urn:babel:*", block: { error: 'it\'s "*"\n\x1b[0m, C:\\u1234' } }),
  deadLetterBody("short", { urn: "orders:created", block: { error: "late by 1 s" } }),
], async (bq) => {
  const result = await groups(bq, DLQ);
  const { error, count, firstAtMs, lastAtMs, sample } = result.groups[0]!;
  assert.deepEqual([error, count, firstAtMs, lastAtMs], ["late by <n> s", 3, 10, 30]);
  assert.deepEqual([sample.id, result.examined, result.matched], ["t30", 13, 13]);
  for (const { filter, count } of result.groups) {
    assert.equal((await idsOn(bq, DLQ, filter)).length, count, filter);
  }
  const [some] = (await groups(bq, DLQ, { where: "id:t10,t20" })).groups;
  assert.deepEqual(await idsOn(bq, DLQ, some!.filter), ["t10", "t20"]);
});

/** A word without digits, so that it is not folded. */
function word(n: number): string {
  return String(n).replace(/\d/g, (digit) => "ghijklmnop"[Number(digit)]!);
}

testWithDeadLetters("groups() keeps 1,000 groups, with a large one that comes last", [
  ...Array.from({ length: 2_500 }, (_, n) => deadLetterBody("x", { block: { error: word(n) } })),
  ...Array.from({ length: 40 }, () => deadLetterBody("y", { block: { error: "common" } })),
], async (bq) => {
  const { groups: found, matched, ungrouped } = await groups(bq, DLQ);
  assert.deepEqual([found.length, found[0]!.error, found[0]!.count], [1_000, "common", 40]);
  assert.deepEqual([matched, ungrouped], [2_540, 2_500 - 999]);
});

testWithDeadLetters(
  "stats() finds the queues, also by their dead letters alone",
  deadLetterBodies(2),
  async (bq, clock) => {
    await publishBodies(bq, "mail", [redrivenBody("a", { createdAtMs: clock.now() })]);
    await bq.publish("urn:babel:mail:send", {}, { queue: "mail", delayMs: 60_000 });
    await clock.advance(5_000);
    const none = { ready: 0, delayed: 0, inFlight: 0, deadLetters: 0, oldestAgeMs: null };
    assert.deepEqual(await stats(bq), [
      {
        ...none,
        queue: "mail",
        deadLetterQueue: "mail.dlq",
        ready: 1,
        delayed: 1,
        oldestAgeMs: 5_000,
      },
      { ...none, queue: "orders", deadLetterQueue: DLQ, deadLetters: 2 },
    ]);
    removeTransportFeatures(bq, "queues");
    await assert.rejects(stats(bq), { code: "unsupported", message: /specify the queue names/ });
    bq.transport.size = () => Promise.reject(new Error("no such queue"));
    const [failed] = await stats(bq, { queues: ["x"] });
    assert.deepEqual([failed!.error?.message, failed!.deadLetters], ["no such queue", null]);
  },
);

testWithDeadLetters("trace() finds one trace on all queues, the oldest first", [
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

test("checkEnvelope() names the rule of each fault", () => {
  const valid = redrivenBody("a");
  const cases: [string | Uint8Array, string][] = [
    [valid, ""],
    [deadLetterBody("a"), ""],
    ["{", "error C44"],
    ["{}", "error C45"],
    [`\ufeff${valid}`, "error C1"],
    [Uint8Array.of(0xff), "error C66"],
    [redrivenBody("a", { data: "[]" }), "error C35"],
    [redrivenBody("a", { data: '{"n":1e999}' }), "error C70"],
    [redrivenBody("a", { data: `{"n":${"[".repeat(1_000)}${"]".repeat(1_000)}}` }), "error C68"],
    [redrivenBody("a", { urn: " " }), "error C45"],
    [valid.replace('"attempts":0', '"attempts":1.0'), "error C46"],
    [valid.replace('"schema_version":1', '"schema_version":2'), "error C47"],
    [valid.replace('"schema_version":1', '"schema_version":"1"'), "error C46"],
    [valid.replace('"trace_id"', '"timestamp"'), "warning C48, warning C32"],
    [valid.replace("{", '{"urn":"x",'), "warning C27"],
    [valid.replace('"job"', '"job":1,"urn"'), "warning C26"],
  ];
  const rules = cases.map(([body]) =>
    checkEnvelope(body).map(({ level, rule }) => `${level} ${rule}`).join(", ")
  );
  assert.deepEqual(rules, cases.map(([, expected]) => expected));
  assert.match(checkEnvelope(valid, { maxBytes: 10 })[0]!.message, /limits.maxBytes/);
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
    bq.transport.diagnose = () => Promise.reject(new Error("no permission"));
    assert.equal((await diagnose(bq))[1]!.message, "no permission.");
  },
);

test("diagnose() reports a refused login as a finding", async () => {
  const bq = new BabelQueue(memory());
  try {
    bq.transport.open = () =>
      Promise.reject(new ConnectionError("wrong password", { fatal: true }));
    assert.deepEqual((await diagnose(bq)).map(({ level, check }) => [level, check]), [[
      "error",
      "login",
    ]]);
  } finally {
    await bq.close();
  }
});

test("each search that finds nothing names a field that looks encrypted, and one that finds is silent", async () => {
  const warnings: string[] = [];
  const bq = new BabelQueue(memory(), {
    companion: true,
    onEvent: (event) => void (event.type === "warning" && warnings.push(event.message)),
  });
  const texts = ["one", "two"].map((word) => btoa(word.repeat(12)));
  for (const user of texts) {
    await bq.publish("urn:babel:mail:send", { user });
    await bq.publish("urn:babel:mail:send", { user }, { delayMs: 600_000, cancelable: true });
  }
  const { search, searchTimers, exportMessages, exportTimers, groups } = operations;
  for (const read of [search, searchTimers, exportMessages, exportTimers, groups]) {
    const warningsOf = async (where: string) => {
      const result = await read(bq, "default", { where });
      if (Symbol.asyncIterator in result) await Array.fromAsync<unknown>(result);
      return warnings.splice(0).filter((one) =>
        /^(data.user looks|Some fields look) encrypted/.test(one)
      ).length;
    };
    assert.deepEqual(
      {
        field: await warningsOf("data.user:ada"),
        inside: await warningsOf("data.user.address.city:London"),
        word: await warningsOf("ada@example.com"),
        found: await warningsOf(`data.user=${texts[1]}`),
      },
      { field: 1, inside: 1, word: 1, found: 0 },
      read.name,
    );
  }
  await bq.close();
});

testWithDeadLetters(
  "a drop counts the delayed messages that the broker hides from it",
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

test("an export warns once of the jobs and schedules that stay behind, and only if it has some", async () => {
  const urn = "urn:babel:mail:send";
  const warnings: string[] = [];
  const bq = new BabelQueue(memory(), {
    companion: true,
    onEvent: (event) => void (event.type === "warning" && warnings.push(event.message)),
  });
  const exported = async (read: typeof operations.exportTimers) => {
    await Array.fromAsync(read(bq, "default"));
    return warnings.splice(0).flatMap((text) =>
      /contains .*?(jobs|schedule)/.exec(text)?.[1] ?? []
    );
  };
  const both = async () => ({
    messages: await exported(operations.exportMessages),
    timers: await exported(operations.exportTimers),
  });
  await bq.publish(urn, {});
  await bq.publish(urn, {}, { delayMs: 600_000, cancelable: true });
  assert.deepEqual(await both(), { messages: [], timers: [] });
  const jobs = new Jobs(bq);
  for (const name of ["one", "two"]) {
    await jobs.publish(urn, {});
    await jobs.publish(urn, {}, { messageId: name, delayMs: 600_000 });
    await bq.schedule(name, { everyMs: 86_400_000 }, urn, {});
  }
  assert.deepEqual(await both(), { messages: ["jobs"], timers: ["schedule", "jobs"] });
  await bq.close();
});
