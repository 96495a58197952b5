/**
 * Tests how the worker treats incomplete, unknown and poison messages.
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

/** Runs a worker on bodies; returns the number of handled messages and the warnings. */
async function assertConsumed(
  options: BabelQueueOptions,
  sent: readonly (string | Uint8Array)[],
  expected: { readonly handled: number; readonly warnings?: readonly WarningCode[] },
): Promise<void> {
  await withClient({ deadLetter: true, ...options }, async ({ bq, transport, clock, seen }) => {
    let handled = 0;
    bq.handle(URN, () => void handled++);
    for (const body of sent) await inject(bq, "shop", body);
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(handled, expected.handled, String(sent[0]));
    const poisoned = sent.length - expected.handled;
    assert.deepEqual([counts.deadLettered, seen.of("poison").length], [poisoned, poisoned]);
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

const meta = (from: string, to: string): string => META.replace(from, to);

/** Bodies that lack something which an accepted envelope has. */
const INCOMPLETE: readonly (readonly [missing: string, body: string])[] = [
  ["trace_id", envelope({ trace_id: null })],
  ["trace_id", envelope({ trace_id: "null" })],
  ["trace_id", envelope({ trace_id: '" \\t"' })],
  ["data", envelope({ data: null })],
  ["data", envelope({ data: "null" })],
  ["meta", envelope({ meta: null })],
  ["attempts", envelope({ attempts: null })],
  ["attempts", envelope({ attempts: "null" })],
  ["meta.schema_version", envelope({ meta: meta('"schema_version":1,', "") })],
  ["meta.schema_version", envelope({ meta: meta('"schema_version":1', '"schema_version":null') })],
];

// Contract: G11.
test("an incomplete message is handled, with one warning that names what is missing", async () => {
  for (const [missing, body] of INCOMPLETE) {
    await withClient({}, async ({ bq, clock, seen }) => {
      let handled = 0;
      bq.handle(URN, () => void handled++);
      for (let n = 0; n < 2; n++) await inject(bq, "shop", body);
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(handled, 2);
      const warnings = seen.of("warning");
      assert.deepEqual(warnings.map(({ code }) => code), Array(2).fill("incompleteEnvelope"));
      assert.ok(warnings.every(({ message }) => message.includes(missing)), missing);
      assert.deepEqual(warnings[0]?.subject, {
        queue: "shop",
        urn: URN,
        messageId: missing === "meta" ? "" : "6f1c2a3e-0000-4000-8000-000000000001",
        attempt: 1,
      });
    });
  }
  await assertConsumed({}, [`{"job":"${URN}"}`], { handled: 1, warnings: ["incompleteEnvelope"] });
});

test("an incomplete message is warned about once at each delivery that meets a handler", async () => {
  await withClient({ maxAttempts: 4 }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => {
      throw new Error("boom");
    });
    // It comes in with a count, as from another consumer.
    await inject(bq, "shop", envelope({ trace_id: null, data: null, attempts: "1" }));
    await advanceUntilSettled(bq.consume({ maxMessages: 3, waitMs: 0 }), clock);
    assert.equal(seen.of("retried").length, 2);
    assert.deepEqual(
      seen.of("warning").map(({ code, message, subject }) => [code, message, subject?.attempt]),
      [2, 3, 4].map((n) => ["incompleteEnvelope", "the envelope is missing trace_id, data", n]),
    );
  });
});

test("an incomplete message without a handler is redelivered without a warning", async () => {
  for (const onUnknownUrn of ["release", "fail", "delete", "dead_letter"] as const) {
    await withClient({ onUnknownUrn, deadLetter: false }, async ({ bq, clock, seen }) => {
      bq.handle("urn:babel:other", () => {});
      await inject(bq, "shop", envelope({ trace_id: null, data: null }));
      await advanceUntilSettled(bq.consume({ maxMessages: 5, waitMs: 0 }), clock);
      if (onUnknownUrn === "release") assert.equal(seen.of("released").length, 5);
      assert.ok(seen.of("unknown_urn").length > 0);
      assert.deepEqual(seen.of("warning"), []);
    });
  }
});

// Contract: C48a.
test("the handler of a message without data gets null, and its meta is empty", async () => {
  await withClient({ deadLetter: true }, async ({ bq, clock }) => {
    const got: unknown[] = [];
    bq.handle(URN, (data, { envelope }) => {
      got.push([data, envelope.data, envelope.meta, envelope.attempts]);
    });
    for (const none of [null, "null"]) {
      await inject(bq, "shop", envelope({ data: none, meta: none, attempts: none }));
    }
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(got, Array(2).fill([null, null, {}, 0]));
  });
});

test("a body without attempts is poison where the broker's rules say so, another gap is not", async () => {
  const rows = [
    ["poison", null, 1],
    ["poison", "null", 1],
    ["poison", "0", 0],
    ["dispatch", null, 0],
  ] as const;
  for (const [missingAttempts, attempts, poisoned] of rows) {
    const transport = new ScriptedTransport({}, { policy: { missingAttempts } });
    await withClient({ transport, deadLetter: true }, async ({ bq, clock, seen }) => {
      let handled = 0;
      bq.handle(URN, () => void handled++);
      transport.put("shop", envelope({ trace_id: null, attempts }));
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual([handled, seen.of("poison").length], [1 - poisoned, poisoned]);
      const settlement = transport.settled[0]?.settlement;
      if (poisoned === 0) return assert.equal(settlement?.kind, "ack");
      assert.ok(settlement?.kind === "deadLetter" && settlement.reason === "poison");
      const { dead_letter } = parseBody(text(settlement.record));
      assert.equal(
        (dead_letter as { error: string }).error,
        "Undecodable BabelQueue body: attempts is missing",
      );
    });
  }
});

// Contract: C48b.
test("with strict an incomplete message is poison", async () => {
  for (const [, body] of INCOMPLETE) {
    await assertConsumed({ strict: true }, [body], { handled: 0, warnings: [] });
  }
  await assertConsumed({ strict: true }, [envelope({}), envelope({ extra: "1" })], { handled: 2 });
});

test("an empty object as data and unknown members are complete", async () => {
  const bodies = [
    envelope({ data: "{}" }),
    envelope({ extra: '{"deep":[1]}' }),
    envelope({ meta: meta("}", ',"vendor":true}') }),
  ];
  await assertConsumed({ strict: true }, bodies, { handled: 3, warnings: [] });
});

test("the alias urn is folded with a warning, and an invalid job is ignored with one", async () => {
  const rows: readonly [members: Record<string, string | null>, warnings: WarningCode[]][] = [
    [{ job: null, urn: `"${URN}"` }, []],
    [{ urn: `"${URN}"` }, ["urnAlias"]],
    [{ urn: '"urn:babel:other"' }, ["urnAlias"]],
    [{ job: "7", urn: `"${URN}"` }, ["jobIgnored"]],
    [{ job: '{"a":1}', urn: `"${URN}"` }, ["jobIgnored"]],
  ];
  for (const [members, warnings] of rows) {
    await assertConsumed({}, [envelope(members)], { handled: 1, warnings });
  }
});

test("forbidden members are named in a warning each, and are removed from the retry", async () => {
  await withClient({}, async ({ bq, transport, clock, seen }) => {
    bq.handle(URN, () => {
      throw new Error("boom");
    });
    const body = envelope({ timestamp: "5", meta: meta("}", ',"ts":1,"attempts":2}') });
    await inject(bq, "shop", body);
    await advanceUntilSettled(bq.consume({ waitMs: 0, maxMessages: 1 }), clock);
    const warnings = seen.of("warning");
    assert.deepEqual(warnings.map(({ code }) => code), Array(3).fill("forbiddenKey"));
    const emitted = warnings.map(({ message }) => message).join(" ");
    for (const name of ["timestamp", "ts", "attempts"]) assert.ok(emitted.includes(name), emitted);
    assert.deepEqual(await queuedBodies(transport, "shop"), [envelope({ attempts: "1" })]);
  });
});

// Contract: C151, G12.
test("a poison body reaches no handler and no strategy for unknown URNs", async () => {
  const poison = [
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
    envelope({ meta: meta('"schema_version":1', '"schema_version":2') }),
    envelope({ meta: meta('"schema_version":1', '"schema_version":"1"') }),
    Uint8Array.of(0xff, 0xfe),
    Uint8Array.of(...bytes(envelope({})).slice(0, -20), 0xc3, 0x28),
  ];
  for (const onUnknownUrn of ["release", "fail", "dead_letter"] as const) {
    await assertConsumed({ onUnknownUrn }, poison, { handled: 0 });
  }
});

// Contract: C135, G40.
test("version and strictness are checked before the route, so a message without a handler can be poison", async () => {
  const other = { job: '"urn:babel:unknown"' };
  const version = { meta: meta('"schema_version":1', '"schema_version":2') };
  const rows: readonly (readonly [options: BabelQueueOptions, body: string])[] = [
    [{}, envelope({ ...other, ...version })],
    [{ strict: true }, envelope({ ...other, trace_id: null })],
  ];
  for (const [options, body] of rows) {
    for (const onUnknownUrn of [undefined, "fail", "release", "dead_letter"] as const) {
      const strategy = onUnknownUrn === undefined ? {} : { onUnknownUrn };
      const all = { ...options, ...strategy, deadLetter: true };
      await withClient(all, async ({ bq, transport, clock, seen }) => {
        await inject(bq, "shop", body);
        await advanceUntilSettled(bq.consume({ maxMessages: 1, waitMs: 0 }), clock);
        assert.deepEqual([seen.of("poison").length, seen.of("unknown_urn").length], [1, 0]);
        const { dead_letter } = parseBody((await queuedBodies(transport, "shop.dlq"))[0]);
        assert.equal((dead_letter as { reason: string }).reason, "poison");
      });
    }
  }
});

test("poison takes its route on its first delivery, whatever its count says", async () => {
  const rows: readonly (readonly [options: BabelQueueOptions, body: string])[] = [
    [{}, envelope({ data: "[1]", attempts: "99" })],
    [{}, envelope({ meta: meta('"schema_version":1', '"schema_version":2'), attempts: "99" })],
    [{ strict: true }, envelope({ trace_id: null, attempts: "99" })],
  ];
  for (const [options, body] of rows) {
    await withClient({ ...options, deadLetter: true }, async ({ bq, transport, clock, seen }) => {
      await inject(bq, "shop", body);
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      const [event] = seen.of("deadLettered");
      assert.deepEqual([event?.attempt, event?.urn, event?.reason], [1, URN, "poison"]);
      const { attempts, dead_letter } = parseBody((await queuedBodies(transport, "shop.dlq"))[0]);
      assert.deepEqual([attempts, (dead_letter as { attempts: number }).attempts], [99, 0]);
    });
    // Without a record it is tried as often as any other, however high the body counts.
    await withClient(options, async ({ bq, clock, seen }) => {
      await inject(bq, "shop", body);
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(seen.of("poison").map(({ attempt }) => attempt), [1, 2, 3]);
      assert.deepEqual(seen.of("dropped").map(({ attempt }) => attempt), [3]);
    });
  }
});

test("a delivery that the transport marks undecodable is poison, even with a valid body", async () => {
  const latin1 = Uint8Array.of(0xe9);
  const rows = [
    [
      bytes(DEFAULT_BODY),
      (record: string) => record.startsWith(`${DEFAULT_BODY.slice(0, -1)},"dead_letter":{`),
    ],
    [latin1, (record: string) => record.startsWith('{"raw":"6Q==","raw_encoding":"base64",')],
  ] as const;
  for (const [body, isRecord] of rows) {
    const transport = new ScriptedTransport();
    await withClient({ transport, deadLetter: true }, async ({ bq, clock, seen }) => {
      await bq.connect();
      bq.handle(URN, () => assert.fail("it met a handler"));
      transport.put("shop", DEFAULT_BODY, { body, undecodable: true });
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(seen.of("poison").length, 1);
      const settlement = transport.settled[0]?.settlement;
      assert.ok(settlement?.kind === "deadLetter");
      assert.deepEqual([settlement.reason, settlement.queue], ["poison", "shop.dlq"]);
      assert.ok(isRecord(text(settlement.record)), text(settlement.record));
      assert.equal(JSON.parse(text(settlement.record)).dead_letter.reason, "poison");
    });
  }
});

test("a message that a broker counted is reported with its number, an unknown URN too", async () => {
  await withClient({ deadLetter: true }, async ({ bq, clock, seen }) => {
    await inject(bq, "shop", envelope({ job: '"urn:babel:unknown"', attempts: "2" }));
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual([counts.failed, counts.deadLettered], [0, 1]);
    assert.equal(seen.of("unknown_urn")[0]?.attempt, 3);
    assert.equal(seen.of("deadLettered")[0]?.reason, "unknown_urn");
  });
});

// Contract: C144–C147, C150, G51.
test("each strategy for an unknown URN settles as its name says", async () => {
  // A release keeps even a forbidden member. Contract: C62.
  const body = envelope({ job: '"urn:babel:unknown"' }).replace(/\}$/, ',"timestamp":1}');
  const rows = [
    ["fail", { retried: 2, dropped: 1 }, "dropped", []],
    ["delete", { dropped: 1 }, "dropped", []],
    ["release", { released: 1 }, "released", [body]],
    ["dead_letter", { deadLettered: 1 }, "deadLettered", []],
  ] as const;
  for (const [onUnknownUrn, counts, event, left] of rows) {
    const options = { onUnknownUrn, unknownUrnReleaseDelayMs: 60_000 };
    await withClient(options, async ({ bq, transport, clock, seen }) => {
      bq.handle(URN, () => {});
      await inject(bq, "shop", body);
      const got = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      const none = NO_COUNTS;
      assert.deepEqual(got, { ...none, ...counts }, onUnknownUrn);
      assert.equal(seen.of(event).length, 1, onUnknownUrn);
      assert.deepEqual(await queuedBodies(transport, "shop"), left, onUnknownUrn);
    });
  }
});
