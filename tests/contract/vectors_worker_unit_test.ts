/**
 * Worked cases that need a worker, on the memory transport.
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

test("a publish with blank riders is a publish without riders", async () => {
  await withFixture({}, null, async ({ bq, transport }) => {
    await bq.publish(SAMPLE_URN, {}, { headers: { a: "" } });
    await bq.publish(SAMPLE_URN, {}, { headers: { traceparent: SAMPLE_TRACEPARENT } });
    const headers: object[] = [];
    for await (const message of transport.peek(QUEUE)) headers.push({ ...message.headers });
    assert.deepEqual(headers, [{}, { traceparent: SAMPLE_TRACEPARENT }]);
  });
});

// Contract: C36.
test("a body of another version never meets a handler", async () => {
  const body = sampleBodyWith({
    meta: META_MEMBER.replace('"schema_version":1', '"schema_version":2'),
  });
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, transport, calls }) => {
    await inject(bq, QUEUE, body);
    assert.equal((await bq.consume(UNTIL_EMPTY)).deadLettered, 1);
    const [record] = await queuedBodies(transport, DLQ);
    assert.ok(record!.startsWith(`${body.slice(0, -1)},"dead_letter":{"reason":"poison",`));
    assert.equal(calls.length, 0);
  });
});

// Contract: C333, G42.
test("a failed acknowledgement after success is reported and nothing else", async () => {
  const transport = memoryWithFailingSettles(({ kind }) =>
    kind === "ack" ? new Error("channel gone") : undefined
  );
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, seen, calls }) => {
    await inject(bq, QUEUE, SAMPLE_BODY);
    await bq.consume(ONE_DELIVERY);
    assert.equal(calls.length, 1);
    assert.equal(seen.of("settleFailed")[0]?.error.message, "channel gone");
    for (const type of ["retried", "released", "returned", "deadLettered"] as const) {
      assert.equal(seen.of(type).length, 0, type);
    }
    assert.deepEqual(await queuedBodies(transport, DLQ), []);
  }, transport);
});

test("the retry copy keeps unknown members", async () => {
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
  let broken = true;
  const transport = memoryWithFailingSettles(({ kind }) =>
    kind === "deadLetter" && broken ? new SettleWriteError("no space") : undefined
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
      broken = false;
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

test("wrongly spelled integers are poison, odd ones reach the handler", async () => {
  const attempts = (literal: string): string =>
    sampleBodyWith({ attempts: `"attempts":${literal}` });
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, calls }) => {
    const poison = [
      ...["4.0", "3E1", '"2"', "10000000000000000000"].map(attempts),
      sampleBodyWith({ meta: META_MEMBER.replace("1760000000123", "1.76e12") }),
      sampleBodyWith({ meta: META_MEMBER.replace('"schema_version":1', '"schema_version":1E0') }),
    ];
    for (const body of poison) await inject(bq, QUEUE, body);
    assert.equal((await bq.consume(UNTIL_EMPTY)).deadLettered, poison.length);
    assert.equal(calls.length, 0);
    for (const literal of ["-0", "-7"]) await inject(bq, QUEUE, attempts(literal));
    assert.equal((await bq.consume(UNTIL_EMPTY)).handled, 2);
    assert.deepEqual(calls.map(([, attempt]) => attempt), [1, 1]);
  });
});

test("an incomplete body is handled with one warning, unless the worker is strict", async () => {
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
    assert.match(traceId, /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f-]{18}/);
    const warnings = seen.of("warning").filter(({ code }) => code === "incompleteEnvelope");
    assert.equal(warnings.length, 1);
    for (const member of ["trace_id", "data", "meta"]) {
      assert.ok(warnings[0]!.message.includes(member), member);
    }
    assert.deepEqual(await queuedBodies(transport, QUEUE), [
      body.replace('"attempts":0', '"attempts":1'),
    ]);
  });
  await withFixture(
    { strict: true, deadLetter: true },
    succeedingHandler,
    async ({ bq, transport, calls }) => {
      await inject(bq, QUEUE, body);
      await bq.consume(UNTIL_EMPTY);
      assert.equal(calls.length, 0);
      const [record] = await queuedBodies(transport, DLQ);
      assert.ok(record!.startsWith(`${body.slice(0, -1)},"dead_letter":{"reason":"poison",`));
    },
  );
});

test("the worker routes on the alias and warns once", async () => {
  const rows: [string, string[]][] = [
    [`"job":7,"urn":"${SAMPLE_URN}"`, ["jobIgnored"]],
    [`"job":" \\r","urn":"${SAMPLE_URN}"`, []],
    [`"job":"${SAMPLE_URN}","urn":" "`, ["urnAlias"]],
  ];
  for (const [job, codes] of rows) {
    await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, seen, calls }) => {
      await inject(bq, QUEUE, sampleBodyWith({ job }));
      await bq.consume(UNTIL_EMPTY);
      assert.equal(calls.length, 1, job);
      assert.deepEqual(seen.of("warning").map(({ code }) => code), codes, job);
    });
  }
});

test("the worker takes the last occurrence, and types of all of them", async () => {
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, calls }) => {
    const front = (member: string): string => SAMPLE_BODY.replace("{", `{${member},`);
    const poison = [
      front('"attempts":"1"'),
      front('"data":[1]'),
      sampleBodyWith({ job: `"job":"${SAMPLE_URN}","job":{}` }),
    ];
    for (const body of poison) await inject(bq, QUEUE, body);
    assert.equal((await bq.consume(UNTIL_EMPTY)).deadLettered, 3);
    await inject(bq, QUEUE, front('"data":{"a":1}'));
    await inject(bq, QUEUE, sampleBodyWith({ job: `"job":{},"job":"${SAMPLE_URN}"` }));
    assert.equal((await bq.consume(UNTIL_EMPTY)).handled, 2);
    assert.deepEqual(calls, [[{ id: 7, tags: [] }, 1], [{ id: 7, tags: [] }, 1]]);
  });
});

test("a job repeated behind data decides who handles the message", async () => {
  const body = sampleBodyWith({ job: '"job":"urn:babel:shop:other"' }).replace(
    ',"meta"',
    `,"job":"${SAMPLE_URN}","meta"`,
  );
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, calls }) => {
    const others: string[] = [];
    bq.handle("urn:babel:shop:other", (_, ctx) => {
      others.push(ctx.urn);
    });
    await inject(bq, QUEUE, body);
    assert.equal((await bq.consume(UNTIL_EMPTY)).handled, 1);
    assert.deepEqual(others, []);
    assert.equal(calls.length, 1);
  });
});

test("overflowing numbers outside data survive a retry", async () => {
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

test("a saturated count is past the cap, a negative one is the first delivery", async () => {
  for (const written of ["9007199254740991", "9007199254740993"]) {
    const body = sampleBodyWith({ attempts: `"attempts":${written}` });
    await withFixture({ deadLetter: true }, failingHandler, async ({ bq, transport, calls }) => {
      await inject(bq, QUEUE, body);
      await bq.consume(UNTIL_EMPTY);
      assert.equal(calls.length, 1);
      const [record] = await queuedBodies(transport, DLQ);
      assert.equal(record!.split('"attempts":9007199254740991,').length, 3, record);
    });
    await withFixture({ deadLetter: false }, failingHandler, async ({ bq }) => {
      await inject(bq, QUEUE, body);
      assert.equal((await bq.consume(UNTIL_EMPTY)).dropped, 1);
    });
  }
  await withFixture({}, failingHandler, async ({ bq, transport, calls }) => {
    await inject(bq, QUEUE, sampleBodyWith({ attempts: '"attempts":-4' }));
    await bq.consume(ONE_DELIVERY);
    assert.deepEqual(calls.map(([, attempt]) => attempt), [1]);
    assert.deepEqual(await queuedBodies(transport, QUEUE), [
      sampleBodyWith({ attempts: '"attempts":1' }),
    ]);
  });
});

test("a failure goes to the tail counted on, the last one to the dead-letter queue", async () => {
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
    await bq.consume(UNTIL_EMPTY);
    assert.deepEqual(calls.map(([, attempt]) => attempt), [1, 2, 3]);
    assert.deepEqual(await queuedBodies(transport, DLQ), [
      `${sampleBodyWith({ attempts: '"attempts":3' }).slice(0, -1)},${
        deadLetterText("failed", 3, "shop", "boom", "Error")
      }}`,
    ]);
  });
});

test("poison without dead-lettering: three deliveries, then dropped and reported", async () => {
  await withFixture({}, succeedingHandler, async ({ bq, seen, transport, calls }) => {
    await inject(bq, QUEUE, "not json");
    const counts = await bq.consume(UNTIL_EMPTY);
    assert.equal(counts.dropped, 1);
    assert.deepEqual(seen.of("poison").map(({ attempt }) => attempt), [1, 2, 3]);
    assert.deepEqual(seen.of("dropped").map(({ reason }) => reason), ["poison"]);
    assert.equal(calls.length, 0);
    assert.deepEqual(await transport.size(QUEUE), { ready: 0, delayed: 0, inFlight: 0 });
  });
});
