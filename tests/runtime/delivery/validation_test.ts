/**
 * Tests how the worker validates and routes a received body (`runtime/delivery/examine.ts`).
 *
 * An _incomplete_ envelope is missing a member such as `trace_id`, but is still handled unless
 * `strict` is set. A _poison_ body is not a usable envelope, and never reaches a handler. An
 * _unknown URN_ has no handler. In `envelope()`, `null` omits a member, and `"null"` is JSON null.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions, WarningCode } from "@bq/core";
import { inject } from "@bq/core/testing";
import { bytes, text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  DEFAULT_BODY,
  envelope,
  META,
  NO_COUNTS,
  parseBody,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

/** Consumes `sent`, and asserts that `expected.handled` bodies are handled and the rest poison. */
async function assertConsumed(
  options: BabelQueueOptions,
  sent: readonly (string | Uint8Array)[],
  expected: { readonly handled: number; readonly warnings?: readonly WarningCode[] },
): Promise<void> {
  await withClient({ deadLetter: true, ...options }, async ({ bq, transport, clock, seen }) => {
    const handled: unknown[] = [];
    bq.handle(URN, (_, ctx) => void handled.push(ctx.envelope));
    for (const body of sent) await inject(bq, "shop", body);
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(handled.length, expected.handled, `the handler got ${JSON.stringify(handled)}`);
    const poisoned = sent.length - expected.handled;
    assert.equal(counts.deadLettered, poisoned);
    assert.equal(seen.of("poison").length, poisoned);
    const records = (await queuedBodies(transport, "shop.dlq")).map((body) =>
      parseBody(body).dead_letter
    );
    for (const record of records) {
      assert.equal((record as { reason: string }).reason, "poison");
    }
    if (expected.warnings) {
      assert.deepEqual(seen.of("warning").map(({ code }) => code), expected.warnings);
    }
  });
}

const metaWith = (from: string, to: string): string => META.replace(from, to);

/** Incomplete envelopes, each with the member that counts as missing. */
const INCOMPLETE = [
  { member: "trace_id", state: "absent", body: envelope({ trace_id: null }) },
  { member: "trace_id", state: "null", body: envelope({ trace_id: "null" }) },
  { member: "trace_id", state: "blank", body: envelope({ trace_id: '" \\t"' }) },
  { member: "data", state: "absent", body: envelope({ data: null }) },
  { member: "data", state: "null", body: envelope({ data: "null" }) },
  { member: "meta", state: "absent", body: envelope({ meta: null }) },
  { member: "attempts", state: "absent", body: envelope({ attempts: null }) },
  { member: "attempts", state: "null", body: envelope({ attempts: "null" }) },
  {
    member: "meta.schema_version",
    state: "absent",
    body: envelope({ meta: metaWith('"schema_version":1,', "") }),
  },
  {
    member: "meta.schema_version",
    state: "null",
    body: envelope({ meta: metaWith('"schema_version":1', '"schema_version":null') }),
  },
];

// Contract: G11.
for (const { member, state, body } of INCOMPLETE) {
  test(`a message whose ${member} is ${state} is handled, with one warning that names the member`, async () => {
    await withClient({}, async ({ bq, clock, seen }) => {
      let handled = 0;
      bq.handle(URN, () => void handled++);
      for (let n = 0; n < 2; n++) await inject(bq, "shop", body);
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(handled, 2);
      const warnings = seen.of("warning");
      assert.deepEqual(warnings.map(({ code }) => code), Array(2).fill("incompleteEnvelope"));
      for (const { message } of warnings) assert.ok(message.includes(member), message);
      assert.deepEqual(warnings[0]?.subject, {
        queue: "shop",
        urn: URN,
        messageId: member === "meta" ? "" : "6f1c2a3e-0000-4000-8000-000000000001",
        attempt: 1,
      });
    });
  });
}

test("a body with only a job is handled, with one warning", async () => {
  await assertConsumed({}, [`{"job":"${URN}"}`], { handled: 1, warnings: ["incompleteEnvelope"] });
});

test("an incomplete message causes one warning each time that it reaches its handler", async () => {
  await withClient({ maxAttempts: 4 }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => {
      throw new Error("boom");
    });
    // The message has already used one attempt, as if another consumer had retried it.
    await inject(bq, "shop", envelope({ trace_id: null, data: null, attempts: "1" }));
    await advanceUntilSettled(bq.consume({ maxMessages: 3, waitMs: 0 }), clock);
    assert.equal(seen.of("retried").length, 2);
    assert.deepEqual(
      seen.of("warning").map(({ code, message, subject }) => ({
        code,
        message,
        attempt: subject?.attempt,
      })),
      [2, 3, 4].map((attempt) => ({
        code: "incompleteEnvelope",
        message: "the envelope is missing trace_id, data",
        attempt,
      })),
    );
  });
});

for (const onUnknownUrn of ["release", "fail", "delete", "dead_letter"] as const) {
  test(`an incomplete message without a handler causes no warning with onUnknownUrn '${onUnknownUrn}'`, async () => {
    await withClient({ onUnknownUrn, deadLetter: false }, async ({ bq, clock, seen }) => {
      bq.handle("urn:babel:other", () => {});
      await inject(bq, "shop", envelope({ trace_id: null, data: null }));
      await advanceUntilSettled(bq.consume({ maxMessages: 5, waitMs: 0 }), clock);
      if (onUnknownUrn === "release") assert.equal(seen.of("released").length, 5);
      // The default of 3 attempts allows two retries.
      if (onUnknownUrn === "fail") assert.equal(seen.of("retried").length, 2);
      assert.ok(seen.of("unknown_urn").length > 0, "no unknown_urn event was emitted");
      assert.deepEqual(seen.of("warning"), []);
    });
  });
}

// Contract: C48a.
test("absent or null data, meta and attempts reach the handler as null, {} and 0", async () => {
  await withClient({ deadLetter: true }, async ({ bq, clock }) => {
    const received: unknown[] = [];
    bq.handle(URN, (data, { envelope }) => {
      received.push({
        data,
        envelopeData: envelope.data,
        meta: envelope.meta,
        attempts: envelope.attempts,
      });
    });
    for (const none of [null, "null"]) {
      await inject(bq, "shop", envelope({ data: none, meta: none, attempts: none }));
    }
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(
      received,
      Array(2).fill({ data: null, envelopeData: null, meta: {}, attempts: 0 }),
    );
  });
});

// Each body is also missing its `trace_id`, which does not make it poison.
const MISSING_ATTEMPTS = [
  { missingAttempts: "poison", attempts: null, isPoison: true },
  { missingAttempts: "poison", attempts: "null", isPoison: true },
  { missingAttempts: "poison", attempts: "0", isPoison: false },
  { missingAttempts: "dispatch", attempts: null, isPoison: false },
] as const;

for (const { missingAttempts, attempts, isPoison } of MISSING_ATTEMPTS) {
  const result = isPoison ? "poison" : "handled";
  test(`with the policy missingAttempts '${missingAttempts}', a body whose attempts is ${attempts ?? "absent"} is ${result}`, async () => {
    const transport = new ScriptedTransport({}, { policy: { missingAttempts } });
    await withClient({ transport, deadLetter: true }, async ({ bq, clock, seen }) => {
      let handled = 0;
      bq.handle(URN, () => void handled++);
      transport.put("shop", envelope({ trace_id: null, attempts }));
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(handled, isPoison ? 0 : 1);
      assert.equal(seen.of("poison").length, isPoison ? 1 : 0);
      const settlement = transport.settled[0]?.settlement;
      if (!isPoison) return assert.equal(settlement?.kind, "ack");
      assert.ok(settlement?.kind === "deadLetter", `the settlement is ${settlement?.kind}`);
      assert.equal(settlement.reason, "poison");
      const { dead_letter } = parseBody(text(settlement.record));
      assert.equal(
        (dead_letter as { error: string }).error,
        "Undecodable BabelQueue body: attempts is missing",
      );
    });
  });
}

// Contract: C48b.
for (const { member, state, body } of INCOMPLETE) {
  test(`with strict, a message whose ${member} is ${state} is poison`, async () => {
    await assertConsumed({ strict: true }, [body], { handled: 0, warnings: [] });
  });
}

test("with strict, a complete message is handled, even if it has an extra member", async () => {
  await assertConsumed({ strict: true }, [envelope({}), envelope({ extra: "1" })], { handled: 2 });
});

test("with strict, a message with empty data or unknown members is handled without a warning", async () => {
  const bodies = [
    envelope({ data: "{}" }),
    envelope({ extra: '{"deep":[1]}' }),
    envelope({ meta: metaWith("}", ',"vendor":true}') }),
  ];
  await assertConsumed({ strict: true }, bodies, { handled: 3, warnings: [] });
});

// The member `urn` is an alias of `job`. If both are valid, `job` selects the handler.
const URN_ALIASES: readonly {
  what: string;
  members: Record<string, string | null>;
  warnings: WarningCode[];
}[] = [
  { what: "no job", members: { job: null, urn: `"${URN}"` }, warnings: [] },
  { what: "an equal job", members: { urn: `"${URN}"` }, warnings: ["urnAlias"] },
  { what: "a different job", members: { urn: '"urn:babel:other"' }, warnings: ["urnAlias"] },
  { what: "a number as its job", members: { job: "7", urn: `"${URN}"` }, warnings: ["jobIgnored"] },
  {
    what: "an object as its job",
    members: { job: '{"a":1}', urn: `"${URN}"` },
    warnings: ["jobIgnored"],
  },
];

for (const { what, members, warnings } of URN_ALIASES) {
  const warning = warnings[0] ? `the warning ${warnings[0]}` : "no warning";
  test(`a message with a urn and ${what} is handled, with ${warning}`, async () => {
    await assertConsumed({}, [envelope(members)], { handled: 1, warnings });
  });
}

test("each forbidden member is named in a warning, and is removed from the retry", async () => {
  await withClient({}, async ({ bq, transport, clock, seen }) => {
    bq.handle(URN, () => {
      throw new Error("boom");
    });
    const body = envelope({ timestamp: "5", meta: metaWith("}", ',"ts":1,"attempts":2}') });
    await inject(bq, "shop", body);
    await advanceUntilSettled(bq.consume({ waitMs: 0, maxMessages: 1 }), clock);
    const warnings = seen.of("warning");
    assert.deepEqual(warnings.map(({ code }) => code), Array(3).fill("forbiddenKey"));
    const emitted = warnings.map(({ message }) => message).join(" ");
    for (const name of ["timestamp", "ts", "attempts"]) assert.ok(emitted.includes(name), emitted);
    assert.deepEqual(await queuedBodies(transport, "shop"), [envelope({ attempts: "1" })]);
  });
});

const POISON_BODIES = [
  "",
  " ",
  "null",
  "7",
  '"text"',
  "[]",
  "{}",
  '{"job":""}',
  '{"job":" \\t"}',
  `{"job":"${URN}"`,
  `${envelope({})}x`,
  `\ufeff${envelope({})}`,
  envelope({ job: "7" }),
  envelope({ data: "[1]" }),
  envelope({ data: '"text"' }),
  envelope({ data: '{"n":1e400}' }),
  envelope({ trace_id: "7" }),
  envelope({ meta: "[]" }),
  envelope({ attempts: "1.0" }),
  envelope({ attempts: '"1"' }),
  envelope({ meta: metaWith('"schema_version":1', '"schema_version":2') }),
  envelope({ meta: metaWith('"schema_version":1', '"schema_version":"1"') }),
  Uint8Array.of(0xff, 0xfe),
  Uint8Array.of(...bytes(envelope({})).slice(0, -20), 0xc3, 0x28),
];

// Contract: C151, G12.
for (const onUnknownUrn of ["release", "fail", "dead_letter"] as const) {
  test(`poison bodies reach no handler, and are dead-lettered as poison with onUnknownUrn '${onUnknownUrn}'`, async () => {
    await assertConsumed({ onUnknownUrn }, POISON_BODIES, { handled: 0 });
  });
}

const UNKNOWN_JOB = '"urn:babel:unknown"';
const VERSION_2_META = metaWith('"schema_version":1', '"schema_version":2');

const POISON_WITHOUT_HANDLER = [
  {
    what: "an unsupported schema version",
    options: {},
    body: envelope({ job: UNKNOWN_JOB, meta: VERSION_2_META }),
  },
  {
    what: "no trace_id in strict mode",
    options: { strict: true },
    body: envelope({ job: UNKNOWN_JOB, trace_id: null }),
  },
];

// The worker validates a message before it looks for a handler. Contract: C135, G40.
for (const { what, options, body } of POISON_WITHOUT_HANDLER) {
  for (const onUnknownUrn of [undefined, "fail", "release", "dead_letter"] as const) {
    test(`a message with an unknown URN and ${what} is poison if onUnknownUrn is ${onUnknownUrn}`, async () => {
      const strategy = onUnknownUrn === undefined ? {} : { onUnknownUrn };
      const clientOptions = { ...options, ...strategy, deadLetter: true };
      await withClient(clientOptions, async ({ bq, transport, clock, seen }) => {
        await inject(bq, "shop", body);
        await advanceUntilSettled(bq.consume({ maxMessages: 1, waitMs: 0 }), clock);
        assert.equal(seen.of("poison").length, 1);
        assert.equal(seen.of("unknown_urn").length, 0);
        const { dead_letter } = parseBody((await queuedBodies(transport, "shop.dlq"))[0]);
        assert.equal((dead_letter as { reason: string }).reason, "poison");
      });
    });
  }
}

// The worker does not trust the `attempts` of a poison body, so it ignores the 99.
const POISON_WITH_HIGH_COUNT = [
  { what: "an array as its data", options: {}, body: envelope({ data: "[1]", attempts: "99" }) },
  {
    what: "an unsupported schema version",
    options: {},
    body: envelope({ meta: VERSION_2_META, attempts: "99" }),
  },
  {
    what: "no trace_id in strict mode",
    options: { strict: true },
    body: envelope({ trace_id: null, attempts: "99" }),
  },
];

for (const { what, options, body } of POISON_WITH_HIGH_COUNT) {
  test(`a body with ${what} is dead-lettered as attempt 1, whatever its count`, async () => {
    await withClient({ ...options, deadLetter: true }, async ({ bq, transport, clock, seen }) => {
      await inject(bq, "shop", body);
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      const [event] = seen.of("deadLettered");
      assert.equal(event?.attempt, 1);
      assert.equal(event?.urn, URN);
      assert.equal(event?.reason, "poison");
      const { attempts, dead_letter } = parseBody((await queuedBodies(transport, "shop.dlq"))[0]);
      assert.equal(attempts, 99);
      assert.equal((dead_letter as { attempts: number }).attempts, 0);
    });
  });

  test(`with deadLetter off, a body with ${what} is dropped after the default 3 attempts, whatever its count`, async () => {
    await withClient({ ...options, deadLetter: false }, async ({ bq, clock, seen }) => {
      await inject(bq, "shop", body);
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(seen.of("poison").map(({ attempt }) => attempt), [1, 2, 3]);
      assert.deepEqual(seen.of("dropped").map(({ attempt }) => attempt), [3]);
    });
  });
}

const UNDECODABLE = [
  {
    what: "a valid envelope",
    body: bytes(DEFAULT_BODY),
    recordPrefix: `${DEFAULT_BODY.slice(0, -1)},"dead_letter":{`,
  },
  {
    what: "a Latin-1 body",
    body: Uint8Array.of(0xe9),
    recordPrefix: '{"raw":"6Q==","raw_encoding":"base64",',
  },
];

for (const { what, body, recordPrefix } of UNDECODABLE) {
  test(`${what} is dead-lettered as poison if the transport marks it undecodable`, async () => {
    const transport = new ScriptedTransport();
    await withClient({ transport, deadLetter: true }, async ({ bq, clock, seen }) => {
      await bq.connect();
      bq.handle(URN, () => assert.fail("the handler was called"));
      transport.put("shop", DEFAULT_BODY, { body, undecodable: true });
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(seen.of("poison").length, 1);
      const settlement = transport.settled[0]?.settlement;
      assert.ok(settlement?.kind === "deadLetter", `the settlement is ${settlement?.kind}`);
      assert.equal(settlement.reason, "poison");
      assert.equal(settlement.queue, "shop.dlq");
      const record = text(settlement.record);
      assert.ok(record.startsWith(recordPrefix), record);
      assert.equal(JSON.parse(record).dead_letter.reason, "poison");
    });
  });
}

test("an unknown URN with two earlier attempts is reported as attempt 3, and is dead-lettered", async () => {
  await withClient({ deadLetter: true }, async ({ bq, clock, seen }) => {
    await inject(bq, "shop", envelope({ job: UNKNOWN_JOB, attempts: "2" }));
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(counts.failed, 0);
    assert.equal(counts.deadLettered, 1);
    assert.equal(seen.of("unknown_urn")[0]?.attempt, 3);
    assert.equal(seen.of("deadLettered")[0]?.reason, "unknown_urn");
  });
});

test("an unknown URN that the broker has delivered twice before is reported as attempt 3", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, deadLetter: true }, async ({ bq, clock, seen }) => {
    transport.put("shop", envelope({ job: UNKNOWN_JOB }), { counting: { floor: 2 } });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(seen.of("unknown_urn")[0]?.attempt, 3);
  });
});

// Contract: C144–C147, C150, G51.
const STRATEGIES = [
  {
    onUnknownUrn: "fail",
    counts: { retried: 2, deadLettered: 1 },
    event: "deadLettered",
    staysQueued: false,
  },
  { onUnknownUrn: "delete", counts: { dropped: 1 }, event: "dropped", staysQueued: false },
  { onUnknownUrn: "release", counts: { released: 1 }, event: "released", staysQueued: true },
  {
    onUnknownUrn: "dead_letter",
    counts: { deadLettered: 1 },
    event: "deadLettered",
    staysQueued: false,
  },
] as const;

for (const { onUnknownUrn, counts, event, staysQueued } of STRATEGIES) {
  test(`with onUnknownUrn '${onUnknownUrn}', a message without a handler ends as ${event}`, async () => {
    // A release keeps the body unchanged, even the forbidden member `timestamp`. Contract: C62.
    const body = envelope({ job: UNKNOWN_JOB }).replace(/\}$/, ',"timestamp":1}');
    const options = { onUnknownUrn, unknownUrnReleaseDelayMs: 60_000 };
    await withClient(options, async ({ bq, transport, clock, seen }) => {
      bq.handle(URN, () => {});
      await inject(bq, "shop", body);
      const actualCounts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(actualCounts, { ...NO_COUNTS, ...counts });
      assert.equal(seen.of(event).length, 1);
      assert.deepEqual(await queuedBodies(transport, "shop"), staysQueued ? [body] : []);
    });
  });
}
