/**
 * Tests that each documented default is the real one.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { defineMessage } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { z } from "zod";
import { bytes, text } from "../fixtures/bytes.ts";
import { DEFAULT_FLOW } from "../../runtime/api/flow_options.ts";
import { DEFAULTS, resolveOptions } from "../../runtime/api/options.ts";
import { test } from "../fixtures/harness.ts";
import {
  advanceUntilSettled,
  type ClientFixture,
  DEFAULT_BODY,
  envelope,
  NO_COUNTS,
  NOW_MS,
  parseBody,
  URN,
  withClient,
} from "../fixtures/client.ts";
import { documentedDefaults } from "./documented.ts";
import { hangForever, ScriptedTransport } from "../runtime/scripted.ts";

const documented = new Map(
  ["options", "router", "publish_options", "run_options"].flatMap((file) => [
    ...documentedDefaults(`runtime/api/${file}.ts`),
  ]).filter(([name]) => !/^(Worker|Resolved)Options\./.test(name)),
);
// Both take this option from `FlowOptions`, whose comment says that the client's holds otherwise.
for (const call of ["Run", "Consume"]) {
  documented.set(`${call}Options.concurrency`, "the client's concurrency");
}

test("every option says its default, except where another call's option says it", () => {
  const silent = [...documented].filter(([, value]) => value === null).map(([name]) => name);
  assert.deepEqual(
    silent,
    ["key", "delayMs", "at", "headers"].map((name) => `PublishRawOptions.${name}`),
  );
});

// Contract: C126, G48.
test("a client's documented defaults are the ones it has", () => {
  const { retry, ...settings } = DEFAULTS;
  const flow = documentedDefaults("runtime/api/flow_options.ts");
  assert.deepEqual(
    ["concurrency", "rateLimit", "circuitBreaker"].map((name) => flow.get(`FlowOptions.${name}`)),
    ["1", "no limit", "false"],
  );
  assert.deepEqual(DEFAULT_FLOW, {
    concurrency: 1,
    byKey: undefined,
    rateLimits: [],
    breaker: undefined,
  });
  const actual: Record<string, unknown> = { ...settings, retry };
  for (const [name, value] of Object.entries(retry)) actual[`RetryOptions.${name}`] = value;
  let checked = 0;
  for (const [name, value] of documented) {
    const option = name.replace("BabelQueueOptions.", "");
    if (option === name && !name.startsWith("RetryOptions.")) continue;
    checked++;
    if (option === "clock") {
      assert.deepEqual([value, actual[option]], ["systemClock", systemClock]);
    } else if (option === "random") {
      assert.equal(value, "Math.random");
    } else if (option === "deadLetter") {
      // One option stands for three settings.
      assert.deepEqual([value, actual[option], actual["deadLetterQueue"]], [
        "undefined",
        false,
        undefined,
      ]);
    } else if (option === "onUnknownUrn") {
      // Not set is `fail` for an unknown URN, and no word about poison.
      assert.deepEqual([value, actual[option]], ['"fail"', undefined]);
    } else {
      assert.ok(option in actual, name);
      assert.deepEqual(evaluated(value!), actual[option], name);
    }
  }
  assert.equal(
    checked + Object.keys(DEFAULT_FLOW).length,
    Object.keys(DEFAULTS).length - 1 + Object.keys(retry).length,
  );
  const { random, ...resolved } = resolveOptions();
  assert.deepEqual(resolved, { ...DEFAULTS, hasStallLimit: false });
  const drawn = Array.from({ length: 100 }, random);
  assert.ok(drawn.every((chance) => chance >= 0 && chance < 1));
  assert.ok(new Set(drawn).size > 90);
});

/** The value of a documented literal. */
function evaluated(literal: string): unknown {
  if (literal === "undefined") return undefined;
  const json = literal.replace(/(\w+):/g, '"$1":');
  return JSON.parse(json);
}

test("a client without options publishes to and works on 'default'", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, queue: undefined as never }, async ({ bq, clock }) => {
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(transport.published[0]?.queue, "default");
    assert.equal(transport.receives[0]?.queue, "default");
  });
});

/** A check of each documented default of a call's options. */
const BEHAVIOUR: Readonly<
  Record<
    string,
    readonly [
      documented: string,
      check: (fixture: ClientFixture<ScriptedTransport>) => Promise<void>,
    ]
  >
> = {
  "HandleOptions.queue": ["undefined", async ({ bq, transport, clock }) => {
    const queues: string[] = [];
    bq.handle(URN, (_, ctx) => void queues.push(ctx.queue));
    for (const queue of ["shop", "video"]) {
      transport.put(queue);
      await advanceUntilSettled(bq.consume({ queue, waitMs: 0 }), clock);
    }
    assert.deepEqual(queues, ["shop", "video"]);
  }],
  "HandleOptions.maxAttempts": ["the client's maxAttempts", async ({ bq, transport, clock }) => {
    bq.handle(URN, () => {
      throw new Error("boom");
    });
    for (const attempts of ["5", "6"]) transport.put("shop", envelope({ attempts }));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(transport.settlements, ["retry", "ack"]);
  }],
  "HandleOptions.onFinalFailure": ["undefined", async ({ bq, transport, clock }) => {
    bq.handle(URN, () => Promise.reject(new Error("boom")), { maxAttempts: 1 });
    transport.put("shop");
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(transport.settlements, ["ack"]);
  }],
  "HandleOptions.retry": [
    "the client's retry",
    () =>
      withClient({ retry: { baseMs: 555 } }, async ({ bq, clock, seen }) => {
        bq.handle(URN, () => Promise.reject(new Error("boom")));
        await bq.publish(URN, {});
        await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
        assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [555]);
      }),
  ],
  "HandleOptions.timeoutMs": ["the client's handlerTimeoutMs", async ({ bq, transport, clock }) => {
    bq.handle(URN, () => hangForever());
    transport.put("shop");
    const working = bq.consume({ waitMs: 0, maxMessages: 1 });
    await clock.advance(7_776);
    assert.equal(transport.settled.length, 0);
    await clock.advance(1);
    assert.deepEqual(transport.settlements, ["retry"]);
    await advanceUntilSettled(working, clock);
  }],
  "HandleOptions.bigint": ["false", async ({ bq, transport, clock }) => {
    const seen: unknown[] = [];
    bq.handle(URN, (data) => void seen.push(data.n));
    transport.put("shop", envelope({ data: '{"n":9007199254740993}' }));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(seen, [9007199254740992]);
  }],
  "SendOptions.timeoutMs": ["30000", async ({ bq, transport, clock }) => {
    let signal: AbortSignal | undefined;
    transport.script = { publish: (_queue, _messages, given) => (signal = given, hangForever()) };
    const publishing = assert.rejects(bq.publish(URN, {}), { code: "publish_uncertain" });
    await clock.advance(28_999);
    assert.equal(signal?.aborted, false);
    await clock.advance(1);
    assert.equal(signal?.aborted, true);
    await clock.advance(1_000);
    await publishing;
  }],
  "SendOptions.signal": ["undefined", async ({ bq, transport }) => {
    await bq.publish(URN, {});
    assert.equal(transport.published.length, 1);
  }],
  "MessageOptions.queue": [
    "the definition's queue, or else the client's",
    async ({ bq, transport }) => {
      await bq.publish(URN, {});
      await bq.publishMany([{ message: URN, data: {} }]);
      await bq.publish(defineMessage(URN, z.object({}), { queue: "mail" }), {});
      assert.deepEqual(transport.published.map(({ queue }) => queue), ["shop", "shop", "mail"]);
    },
  ],
  ...notSent("key", "undefined"),
  ...notSent("delayMs", "0"),
  ...notSent("at", "undefined"),
  ...notSent("cancelable", "false"),
  ...notSent("headers", "undefined"),
  "MessageOptions.traceId": ["a new UUID", async ({ bq, transport }) => {
    for (let n = 0; n < 2; n++) await bq.publish(URN, {});
    const ids = transport.published.map(({ messages }) =>
      parseBody(text(messages[0]!.body)).trace_id
    );
    for (const id of ids) assert.match(String(id), /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f-]{18}/);
    assert.notEqual(ids[0], ids[1]);
  }],
  "MessageOptions.messageId": ["a new UUID", async ({ bq }) => {
    const ids = [await bq.publish(URN, {}), await bq.publish(URN, {})];
    for (const id of ids) assert.match(id, /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f-]{18}/);
    assert.notEqual(ids[0], ids[1]);
  }],
  "HandleBatchOptions.maxSize": ["100", async ({ bq, transport, clock }) => {
    const sizes: number[] = [];
    bq.handleBatch(URN, ({ length }) => void sizes.push(length));
    for (let n = 0; n < 101; n++) transport.put("shop");
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(sizes, [100, 1]);
  }],
  "HandleBatchOptions.maxWaitMs": ["100", async ({ bq, transport, clock }) => {
    const timesMs: number[] = [];
    bq.handleBatch(URN, () => void timesMs.push(clock.now() - NOW_MS));
    transport.put("shop");
    await advanceUntilSettled(bq.consume(), clock);
    assert.deepEqual(timesMs, [100]);
  }],
  "MessageOptions.meta": ["undefined", async ({ bq, transport }) => {
    const id = await bq.publish(URN, {});
    const { meta } = parseBody(text(transport.published[0]!.messages[0]!.body));
    assert.deepEqual(meta, {
      id,
      queue: "shop",
      lang: "node",
      schema_version: 1,
      created_at: NOW_MS,
    });
  }],
  "RunOptions.queue": ["the client's queue", async ({ bq, clock }) => {
    const running = bq.run();
    await clock.advance(0);
    assert.deepEqual(bq.health().queues.map(({ queue }) => queue), ["shop"]);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  }],
  "RunOptions.queues": ["the client's queue", async ({ bq, transport, clock }) => {
    const running = bq.run();
    await clock.advance(0);
    assert.deepEqual(transport.receives.map(({ queue }) => queue), ["shop"]);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  }],
  "RunOptions.concurrency": ["the client's concurrency", async ({ bq, transport, clock }) => {
    const running = bq.run({ queues: ["shop", "video"] });
    await clock.advance(0);
    assert.deepEqual(transport.receives.map(({ max }) => max), [3, 3]);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  }],
  "RunOptions.signal": ["undefined", runsUntilStopped],
  "RunOptions.forceSignal": ["undefined", runsUntilStopped],
  "ConsumeOptions.queue": ["the client's queue", async ({ bq, transport, clock }) => {
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(transport.receives[0]?.queue, "shop");
  }],
  "ConsumeOptions.maxMessages": ["undefined", async ({ bq, transport, clock }) => {
    bq.handle(URN, () => {});
    for (let n = 0; n < 50; n++) transport.put("shop");
    assert.equal((await advanceUntilSettled(bq.consume(), clock)).handled, 50);
  }],
  "ConsumeOptions.waitMs": ["the client's pollTimeoutMs", async ({ bq, transport, clock }) => {
    await advanceUntilSettled(bq.consume(), clock);
    assert.deepEqual(transport.receives.map(({ waitMs }) => waitMs), [444]);
  }],
  "ConsumeOptions.concurrency": ["the client's concurrency", async ({ bq, transport, clock }) => {
    await advanceUntilSettled(bq.consume(), clock);
    assert.deepEqual(transport.receives.map(({ max }) => max), [3]);
  }],
  "ConsumeOptions.signal": ["undefined", async ({ bq, clock }) => {
    assert.equal((await advanceUntilSettled(bq.consume(), clock)).handled, 0);
  }],
};

function notSent(member: string, value: string): typeof BEHAVIOUR {
  return {
    [`MessageOptions.${member}`]: [value, async ({ bq, transport }) => {
      await bq.publish(URN, {});
      assert.deepEqual(Object.keys(transport.published[0]!.messages[0]!), ["body", "canonical"]);
    }],
  };
}

async function runsUntilStopped(
  { bq, clock, transport }: ClientFixture<ScriptedTransport>,
): Promise<void> {
  let over = false;
  const running = bq.run().finally(() => over = true);
  await clock.advance(3_600_000);
  assert.equal(over, false);
  assert.ok(transport.receives.length > 3_000);
  await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
}

test("every default of a call is documented and tested", () => {
  const own = [...documented.keys()].filter((name) =>
    !/^(BabelQueueOptions|DeadLetterQueueOptions|RetryOptions|PublishRawOptions)\./.test(name)
  );
  assert.deepEqual(own.sort(), Object.keys(BEHAVIOUR).sort());
});

for (const [name, [value, check]] of Object.entries(BEHAVIOUR)) {
  test(`the default of ${name} is ${value}`, async () => {
    assert.equal(documented.get(name), value);
    const transport = new ScriptedTransport();
    const settings = {
      maxAttempts: 7,
      handlerTimeoutMs: 7_777,
      concurrency: 3,
      pollTimeoutMs: 444,
    };
    await withClient({ transport, ...settings }, async (fixture) => {
      await fixture.bq.connect();
      await check(fixture);
    });
  });
}

test("without a strategy an unknown URN fails like any other message", async () => {
  await withClient({}, async ({ bq, seen, clock }) => {
    await bq.publish(URN, {});
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(counts, { ...NO_COUNTS, retried: 2, dropped: 1 });
    assert.deepEqual(seen.of("unknown_urn").map(({ attempt }) => attempt), [1, 2, 3]);
    assert.equal(seen.of("dropped")[0]?.reason, "unknown_urn");
  });
});

test("without a prefetch a broker may keep as many messages as there are handlers", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, concurrency: 3 }, async ({ bq, clock }) => {
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    await advanceUntilSettled(bq.consume({ waitMs: 0, concurrency: 8 }), clock);
    assert.deepEqual(transport.subscriptions.map(({ prefetch }) => prefetch), [3, 8]);
  });
  const other = new ScriptedTransport();
  await withClient({ transport: other, concurrency: 3, prefetch: 20 }, async ({ bq, clock }) => {
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(other.subscriptions.map(({ prefetch }) => prefetch), [20]);
  });
});

// Contract: C128, G41, G45.
test("by default a message gets three deliveries and is then dropped", async () => {
  await withClient({}, async ({ bq, transport, seen, clock }) => {
    bq.handle(URN, () => {
      throw new Error("boom");
    });
    await bq.publishRaw("shop", bytes(DEFAULT_BODY));
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(counts, { ...NO_COUNTS, failed: 3, retried: 2, dropped: 1 });
    assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [0, 0]);
    assert.deepEqual(await transport.size("shop"), { ready: 0, delayed: 0, inFlight: 0 });
    assert.deepEqual(await transport.size("shop.dlq"), { ready: 0, delayed: 0, inFlight: 0 });
  });
});
