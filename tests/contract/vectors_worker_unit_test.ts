/**
 * Tests the contract's examples of how a worker validates and settles messages (`runtime/delivery/`
 * and `runtime/settle/`), on the memory transport.
 *
 * A _poison_ body is not a valid envelope. A _retry copy_ is the body that is queued again after a
 * failure, with `attempts` increased. `maxAttempts` is 3 by default.
 *
 * The fixture registers its handler for `SAMPLE_URN`. `calls` has the `[data, attempt]` of each
 * call to that handler, and `seen` records the worker's events. `failingHandler` throws
 * `Error("boom")`. The `meta.queue` of `SAMPLE_BODY` is `shop`.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { SettleWriteError } from "@bq/core/codec";
import { inject } from "@bq/core/testing";
import { test } from "../fixtures/harness.ts";
import {
  DLQ,
  failingHandler,
  memoryWithFailingSettles,
  ONE_DELIVERY,
  QUEUE,
  queuedBodies,
  succeedingHandler,
  UNTIL_EMPTY,
  withFixture,
} from "./fixture.ts";
import {
  deadLetterText,
  META_MEMBER,
  SAMPLE_BODY,
  SAMPLE_TRACEPARENT,
  SAMPLE_URN,
  sampleBodyWith,
} from "./vectors.ts";

/** Asserts that `record` is `body` with a `dead_letter` field whose reason is `poison`. */
function assertIsPoisonRecord(record: string | undefined, body: string): void {
  assert.ok(
    record?.startsWith(`${body.slice(0, -1)},"dead_letter":{"reason":"poison",`),
    `the dead letter is ${record}`,
  );
}

test("publish() omits a header with an empty value, and sends a header that has a value", async () => {
  await withFixture({}, null, async ({ bq, transport }) => {
    await bq.publish(SAMPLE_URN, {}, { headers: { a: "" } });
    await bq.publish(SAMPLE_URN, {}, { headers: { traceparent: SAMPLE_TRACEPARENT } });
    const headers: object[] = [];
    for await (const message of transport.peek(QUEUE)) headers.push({ ...message.headers });
    assert.deepEqual(headers, [{}, { traceparent: SAMPLE_TRACEPARENT }]);
  });
});

// Contract: C36.
test("a body with schema_version 2 is dead-lettered as poison without reaching the handler", async () => {
  const body = sampleBodyWith({
    meta: META_MEMBER.replace('"schema_version":1', '"schema_version":2'),
  });
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, transport, calls }) => {
    await inject(bq, QUEUE, body);
    assert.equal((await bq.consume(UNTIL_EMPTY)).deadLettered, 1);
    const [record] = await queuedBodies(transport, DLQ);
    assertIsPoisonRecord(record, body);
    assert.equal(calls.length, 0);
  });
});

// Contract: C333, G42.
test("a failed acknowledgement emits settleFailed, and causes no retry, requeue or dead letter", async () => {
  const transport = memoryWithFailingSettles(({ kind }) =>
    kind === "ack" ? new Error("channel gone") : undefined
  );
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, seen, calls }) => {
    await inject(bq, QUEUE, SAMPLE_BODY);
    await bq.consume(ONE_DELIVERY);
    assert.equal(calls.length, 1);
    assert.equal(seen.of("settleFailed")[0]?.error.message, "channel gone");
    for (const type of ["retried", "released", "returned", "deadLettered"] as const) {
      assert.equal(seen.of(type).length, 0, `the worker emitted '${type}'`);
    }
    assert.deepEqual(await queuedBodies(transport, DLQ), []);
  }, transport);
});

test("a retry copy keeps unknown fields, both in meta and at the top level", async () => {
  const body = sampleBodyWith({ meta: META_MEMBER.replace("}", ',"vendor_flag":true}') })
    .replace(/\}$/, ',"extra_top":"x"}');
  await withFixture({}, failingHandler, async ({ bq, transport }) => {
    await inject(bq, QUEUE, body);
    await bq.consume(ONE_DELIVERY);
    assert.deepEqual(await queuedBodies(transport, QUEUE), [
      body.replace('"attempts":0', '"attempts":1'),
    ]);
  });
});

// Contract: C111, C141, C332, G36.
test("a failed dead-letter write keeps the message, and the worker continues", async () => {
  let isDlqBroken = true;
  const transport = memoryWithFailingSettles(({ kind }) =>
    kind === "deadLetter" && isDlqBroken ? new SettleWriteError("no space") : undefined
  );
  await withFixture(
    { deadLetter: true, maxAttempts: 1 },
    failingHandler,
    async ({ bq, seen, calls }) => {
      await inject(bq, QUEUE, SAMPLE_BODY);
      await bq.consume(ONE_DELIVERY);
      assert.equal(calls.length, 1);
      assert.equal(seen.of("writeFailed")[0]?.error.message, "no space");
      assert.deepEqual(await queuedBodies(transport, QUEUE), [SAMPLE_BODY]);
      assert.deepEqual(await queuedBodies(transport, DLQ), []);

      // The dead-letter queue recovers. The body was requeued unchanged, so attempt 1 runs again.
      isDlqBroken = false;
      await bq.consume(UNTIL_EMPTY);
      assert.deepEqual(calls.map(([, attempt]) => attempt), [1, 1]);
      assert.deepEqual(await queuedBodies(transport, QUEUE), []);
      assert.deepEqual(await queuedBodies(transport, DLQ), [
        `${sampleBodyWith({ attempts: '"attempts":1' }).slice(0, -1)},${
          deadLetterText("failed", 1, "shop", "boom", "Error")
        }}`,
      ]);
    },
    transport,
  );
});

test("one consume() call receives a message again after its dead-letter write fails", async () => {
  let deadLetterWrites = 0;
  const transport = memoryWithFailingSettles(({ kind }) =>
    kind === "deadLetter" && ++deadLetterWrites === 1 ? new SettleWriteError("no space") : undefined
  );
  await withFixture({ deadLetter: true, maxAttempts: 1 }, failingHandler, async ({ bq, seen }) => {
    await inject(bq, QUEUE, SAMPLE_BODY);
    // `waitMs` is only a margin, so that the call waits for the requeued message.
    const { returned, deadLettered } = await bq.consume({ maxMessages: 2, waitMs: 60_000 });
    assert.deepEqual({ returned, deadLettered }, { returned: 1, deadLettered: 1 });
    assert.equal(seen.of("writeFailed").length, 1);
  }, transport);
});

test("an integer field that is not a plain integer in range is poison, but negative attempts are valid", async () => {
  const bodyWithAttempts = (literal: string): string =>
    sampleBodyWith({ attempts: `"attempts":${literal}` });
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, calls }) => {
    const poison = [
      ...["4.0", "3E1", '"2"', "10000000000000000000"].map(bodyWithAttempts),
      sampleBodyWith({ meta: META_MEMBER.replace("1760000000123", "1.76e12") }),
      sampleBodyWith({ meta: META_MEMBER.replace('"schema_version":1', '"schema_version":1E0') }),
    ];
    for (const body of poison) await inject(bq, QUEUE, body);
    assert.equal((await bq.consume(UNTIL_EMPTY)).deadLettered, poison.length);
    assert.equal(calls.length, 0);

    // A negative count is read as 0, so each of these messages is on attempt 1.
    for (const literal of ["-0", "-7"]) await inject(bq, QUEUE, bodyWithAttempts(literal));
    assert.equal((await bq.consume(UNTIL_EMPTY)).handled, 2);
    assert.deepEqual(calls.map(([, attempt]) => attempt), [1, 1]);
  });
});

test("a body with null data and no trace_id or meta reaches the handler, with one warning", async () => {
  const body = sampleBodyWith({ trace: "", data: '"data":null', meta: "" });
  let traceId = "";
  let meta: unknown;
  await withFixture({}, (_, ctx) => {
    traceId = ctx.traceId;
    meta = ctx.envelope.meta;
    throw new Error("boom");
  }, async ({ bq, transport, seen, calls }) => {
    await inject(bq, QUEUE, body);
    await bq.consume(ONE_DELIVERY);
    assert.deepEqual(calls, [[null, 1]]);
    assert.deepEqual(meta, {});
    // The worker generates a version 4 UUID in place of the missing trace id.
    assert.match(traceId, /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f-]{18}/);
    const warnings = seen.of("warning").filter(({ code }) => code === "incompleteEnvelope");
    assert.equal(warnings.length, 1);
    const { message } = warnings[0]!;
    for (const field of ["trace_id", "data", "meta"]) {
      assert.ok(message.includes(field), `the warning does not name ${field}: ${message}`);
    }
    assert.deepEqual(await queuedBodies(transport, QUEUE), [
      body.replace('"attempts":0', '"attempts":1'),
    ]);
  });
});

test("a strict worker dead-letters a body with null data and no trace_id or meta as poison", async () => {
  const body = sampleBodyWith({ trace: "", data: '"data":null', meta: "" });
  await withFixture(
    { strict: true, deadLetter: true },
    succeedingHandler,
    async ({ bq, transport, calls }) => {
      await inject(bq, QUEUE, body);
      await bq.consume(UNTIL_EMPTY);
      assert.equal(calls.length, 0);
      const [record] = await queuedBodies(transport, DLQ);
      assertIsPoisonRecord(record, body);
    },
  );
});

// A body's `urn` field is an alias of `job`.
for (
  const { what, job, warnings } of [
    {
      what: "by urn if job is a number, and warns with jobIgnored",
      job: `"job":7,"urn":"${SAMPLE_URN}"`,
      warnings: ["jobIgnored"],
    },
    {
      what: "by urn if job is blank, and does not warn",
      job: `"job":" \\r","urn":"${SAMPLE_URN}"`,
      warnings: [],
    },
    {
      what: "by job if urn is blank, and warns with urnAlias",
      job: `"job":"${SAMPLE_URN}","urn":" "`,
      warnings: ["urnAlias"],
    },
  ]
) {
  test(`a worker routes ${what}`, async () => {
    await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, seen, calls }) => {
      await inject(bq, QUEUE, sampleBodyWith({ job }));
      await bq.consume(UNTIL_EMPTY);
      assert.equal(calls.length, 1);
      assert.deepEqual(seen.of("warning").map(({ code }) => code), warnings);
    });
  });
}

test("a repeated field takes its last value, but an earlier attempts or data of the wrong type is poison", async () => {
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, calls }) => {
    const bodyStartingWith = (member: string): string => SAMPLE_BODY.replace("{", `{${member},`);
    const poison = [
      bodyStartingWith('"attempts":"1"'),
      bodyStartingWith('"data":[1]'),
      sampleBodyWith({ job: `"job":"${SAMPLE_URN}","job":{}` }),
    ];
    for (const body of poison) await inject(bq, QUEUE, body);
    assert.equal((await bq.consume(UNTIL_EMPTY)).deadLettered, 3);

    // Both of these bodies are valid. Only the last `job` has to be a string.
    await inject(bq, QUEUE, bodyStartingWith('"data":{"a":1}'));
    await inject(bq, QUEUE, sampleBodyWith({ job: `"job":{},"job":"${SAMPLE_URN}"` }));
    assert.equal((await bq.consume(UNTIL_EMPTY)).handled, 2);
    const sampleData = { id: 7, tags: [] };
    assert.deepEqual(calls, [[sampleData, 1], [sampleData, 1]]);

    // The last `attempts` is 1, so the message is on attempt 2.
    await inject(bq, QUEUE, sampleBodyWith({ attempts: '"attempts":2,"attempts":1' }));
    await bq.consume(UNTIL_EMPTY);
    assert.deepEqual(calls.at(-1), [sampleData, 2]);
  });
});

test("a body that repeats job after data is routed by the second job", async () => {
  const body = sampleBodyWith({ job: '"job":"urn:babel:shop:other"' }).replace(
    ',"meta"',
    `,"job":"${SAMPLE_URN}","meta"`,
  );
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, calls }) => {
    const otherHandlerCalls: string[] = [];
    bq.handle("urn:babel:shop:other", (_, ctx) => {
      otherHandlerCalls.push(ctx.urn);
    });
    await inject(bq, QUEUE, body);
    assert.equal((await bq.consume(UNTIL_EMPTY)).handled, 1);
    assert.deepEqual(otherHandlerCalls, []);
    assert.equal(calls.length, 1);
  });
});

test("a retry copy keeps an overflowing number that is outside data", async () => {
  const body = sampleBodyWith({ attempts: '"attempts":0,"x":-2e999' });
  await withFixture({}, failingHandler, async ({ bq, transport, calls }) => {
    await inject(bq, QUEUE, body);
    await bq.consume(ONE_DELIVERY);
    assert.equal(calls.length, 1);
    assert.deepEqual(await queuedBodies(transport, QUEUE), [
      body.replace('"attempts":0', '"attempts":1'),
    ]);
  });
});

// The count saturates at `Number.MAX_SAFE_INTEGER`, which is 9007199254740991.
for (const attempts of ["9007199254740991", "9007199254740993"]) {
  const body = sampleBodyWith({ attempts: `"attempts":${attempts}` });

  test(`a failed message with attempts ${attempts} is dead-lettered with the maximum count`, async () => {
    await withFixture({ deadLetter: true }, failingHandler, async ({ bq, transport, calls }) => {
      await inject(bq, QUEUE, body);
      await bq.consume(UNTIL_EMPTY);
      assert.equal(calls.length, 1);
      const [record] = await queuedBodies(transport, DLQ);
      // The count appears once in the envelope and once in its `dead_letter` field.
      const occurrences = record!.split('"attempts":9007199254740991,').length - 1;
      assert.equal(occurrences, 2, `the maximum count appears ${occurrences} times in ${record}`);
    });
  });

  test(`a failed message with attempts ${attempts} is dropped if deadLetter is off`, async () => {
    await withFixture({ deadLetter: false }, failingHandler, async ({ bq }) => {
      await inject(bq, QUEUE, body);
      assert.equal((await bq.consume(UNTIL_EMPTY)).dropped, 1);
    });
  });
}

test("a message with negative attempts runs as attempt 1, and its retry copy has attempts 1", async () => {
  await withFixture({}, failingHandler, async ({ bq, transport, calls }) => {
    await inject(bq, QUEUE, sampleBodyWith({ attempts: '"attempts":-4' }));
    await bq.consume(ONE_DELIVERY);
    assert.deepEqual(calls.map(([, attempt]) => attempt), [1]);
    assert.deepEqual(await queuedBodies(transport, QUEUE), [
      sampleBodyWith({ attempts: '"attempts":1' }),
    ]);
  });
});

test("a failed message is retried at the back of the queue, and dead-lettered after maxAttempts", async () => {
  const other = sampleBodyWith({ job: '"job":"urn:babel:shop:other"' });
  await withFixture({ deadLetter: true }, failingHandler, async ({ bq, transport, calls }) => {
    bq.handle("urn:babel:shop:other", succeedingHandler);
    await inject(bq, QUEUE, SAMPLE_BODY);
    await inject(bq, QUEUE, other);
    await bq.consume(ONE_DELIVERY);
    assert.deepEqual(await queuedBodies(transport, QUEUE), [
      other,
      sampleBodyWith({ attempts: '"attempts":1' }),
    ]);

    // Attempts 2 and 3 fail too.
    await bq.consume(UNTIL_EMPTY);
    assert.deepEqual(calls.map(([, attempt]) => attempt), [1, 2, 3]);
    assert.deepEqual(await queuedBodies(transport, DLQ), [
      `${sampleBodyWith({ attempts: '"attempts":3' }).slice(0, -1)},${
        deadLetterText("failed", 3, "shop", "boom", "Error")
      }}`,
    ]);
  });
});

test("poison is delivered maxAttempts times and then dropped, if deadLetter is off", async () => {
  await withFixture(
    { deadLetter: false },
    succeedingHandler,
    async ({ bq, seen, transport, calls }) => {
      await inject(bq, QUEUE, "not json");
      const counts = await bq.consume(UNTIL_EMPTY);
      assert.equal(counts.dropped, 1);
      assert.deepEqual(seen.of("poison").map(({ attempt }) => attempt), [1, 2, 3]);
      assert.deepEqual(seen.of("dropped").map(({ reason }) => reason), ["poison"]);
      assert.equal(calls.length, 0);
      assert.deepEqual(await transport.size(QUEUE), { ready: 0, delayed: 0, inFlight: 0 });
    },
  );
});
