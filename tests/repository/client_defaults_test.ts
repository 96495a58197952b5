/**
 * Tests that each `@default` tag on the options in `runtime/api/` matches what the client does.
 *
 * `DEFAULT_CHECKS` has a check for each option of a client method. The fixture's client uses the
 * queue `shop`.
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
// `run` and `consume` inherit this option from `FlowOptions`, but default to the client's value.
for (const call of ["Run", "Consume"]) {
  documented.set(`${call}Options.concurrency`, "the client's concurrency");
}

test("every option documents its default, except those that publishRaw() shares with publish()", () => {
  const undocumented = [...documented].filter(([, value]) => value === null).map(([name]) => name);
  assert.deepEqual(
    undocumented,
    ["key", "delayMs", "at", "headers"].map((name) => `PublishRawOptions.${name}`),
  );
});

// Contract: C126, G48.
test("the flow options have their documented defaults", () => {
  const flow = documentedDefaults("runtime/api/flow_options.ts");
  assert.equal(flow.get("FlowOptions.concurrency"), "1");
  assert.equal(flow.get("FlowOptions.rateLimit"), "no limit");
  assert.equal(flow.get("FlowOptions.circuitBreaker"), "false");
  assert.deepEqual(DEFAULT_FLOW, {
    concurrency: 1,
    byKey: undefined,
    shared: undefined,
    rateLimits: [],
    breaker: undefined,
  });
});

// Contract: C126, G48.
test("the client and retry options have their documented defaults", () => {
  const { retry, ...settings } = DEFAULTS;
  const actual: Record<string, unknown> = { ...settings, retry };
  for (const [name, value] of Object.entries(retry)) actual[`RetryOptions.${name}`] = value;
  let checked = 0;
  for (const [name, value] of documented) {
    const option = name.replace("BabelQueueOptions.", "");
    if (option === name && !name.startsWith("RetryOptions.")) continue;
    checked++;
    if (option === "clock") {
      assert.equal(value, "systemClock");
      assert.deepEqual(actual[option], systemClock);
    } else if (option === "random") {
      assert.equal(value, "Math.random");
    } else if (option === "deadLetter") {
      // This option resolves to `deadLetter` and three more settings.
      assert.equal(value, "undefined");
      assert.equal(actual[option], true);
      assert.equal(actual["deadLetterQueue"], undefined);
    } else if (option === "RetryOptions.baseMs") {
      // If unset, each worker chooses the default backoff for its broker and mode.
      assert.equal(value, "undefined");
      assert.equal(actual[option], undefined);
    } else if (option === "onUnknownUrn") {
      // If unset, it acts as `fail` for an unknown URN, but makes no choice for poison messages.
      assert.equal(value, '"fail"');
      assert.equal(actual[option], undefined);
    } else {
      assert.ok(option in actual, `${name} is missing from DEFAULTS`);
      assert.deepEqual({ [name]: actual[option] }, { [name]: parseLiteral(value!) });
    }
  }
  // `DEFAULTS` has three extra dead-letter settings, but no `random` or `baseMs`: one key more.
  assert.equal(
    checked + Object.keys(DEFAULT_FLOW).length,
    Object.keys(DEFAULTS).length - 1 + Object.keys(retry).length,
  );
});

test("resolveOptions() without options returns the defaults and a random number source", () => {
  const { random, ...resolved } = resolveOptions();
  assert.deepEqual(resolved, { ...DEFAULTS, hasStallLimit: false });
  const drawn = Array.from({ length: 100 }, random);
  assert.ok(drawn.every((chance) => chance >= 0 && chance < 1), `random() returned ${drawn}`);
  // The bound is only a margin for repeated values.
  const distinct = new Set(drawn).size;
  assert.ok(distinct > 90, `only ${distinct} of 100 values are distinct`);
});

/** Parses the JavaScript literal in a `@default` tag. */
function parseLiteral(literal: string): unknown {
  if (literal === "undefined") return undefined;
  const json = literal.replace(/(\w+):/g, '"$1":');
  return JSON.parse(json);
}

test("a client without a queue option publishes to and consumes from 'default'", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, queue: undefined as never }, async ({ bq, clock }) => {
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(transport.published[0]?.queue, "default");
    assert.equal(transport.receives[0]?.queue, "default");
  });
});

interface DefaultCheck {
  /** The text of the option's `@default` tag. */
  readonly value: string;
  /** Omits the option, and asserts that the client behaves as documented. */
  readonly check: (fixture: ClientFixture<ScriptedTransport>) => Promise<void>;
}

/** Non-default client options, so that a check can see that a method inherits them. */
const CLIENT_OPTIONS = {
  maxAttempts: 7,
  handlerTimeoutMs: 7_777,
  concurrency: 3,
  pollTimeoutMs: 444,
};

const DEFAULT_CHECKS: Readonly<Record<string, DefaultCheck>> = {
  "HandleOptions.queue": {
    value: "undefined",
    check: async ({ bq, transport, clock }) => {
      const queues: string[] = [];
      bq.handle(URN, (_, ctx) => void queues.push(ctx.queue));
      for (const queue of ["shop", "video"]) {
        transport.put(queue);
        await advanceUntilSettled(bq.consume({ queue, waitMs: 0 }), clock);
      }
      assert.deepEqual(queues, ["shop", "video"]);
    },
  },
  "HandleOptions.maxAttempts": {
    value: "the client's maxAttempts",
    check: async ({ bq, transport, clock }) => {
      bq.handle(URN, () => {
        throw new Error("boom");
      });
      // These messages run their 6th and 7th attempts, and the client allows 7.
      for (const attempts of ["5", "6"]) transport.put("shop", envelope({ attempts }));
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(transport.settlements, ["retry", "deadLetter"]);
    },
  },
  "HandleOptions.onFinalFailure": {
    value: "undefined",
    check: async ({ bq, transport, clock }) => {
      bq.handle(URN, () => Promise.reject(new Error("boom")), { maxAttempts: 1 });
      transport.put("shop");
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(transport.settlements, ["deadLetter"]);
    },
  },
  "HandleOptions.retry": {
    value: "the client's retry",
    check: () =>
      withClient({ retry: { baseMs: 555 } }, async ({ bq, clock, seen }) => {
        bq.handle(URN, () => Promise.reject(new Error("boom")));
        await bq.publish(URN, {});
        await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
        assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [555]);
      }),
  },
  "HandleOptions.timeoutMs": {
    value: "the client's handlerTimeoutMs",
    check: async ({ bq, transport, clock }) => {
      bq.handle(URN, () => hangForever());
      transport.put("shop");
      const working = bq.consume({ waitMs: 0, maxMessages: 1 });
      // Stop 1 ms before the client's `handlerTimeoutMs`.
      await clock.advance(7_776);
      assert.equal(transport.settled.length, 0);
      await clock.advance(1);
      assert.deepEqual(transport.settlements, ["retry"]);
      await advanceUntilSettled(working, clock);
    },
  },
  "HandleOptions.bigint": {
    value: "undefined",
    check: async ({ bq, transport, clock }) => {
      const seen: unknown[] = [];
      bq.handle(URN, (data) => void seen.push(data.n));
      transport.put("shop", envelope({ data: '{"n":9007199254740993}' }));
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(seen, [9007199254740993n]);
    },
  },
  "SendOptions.timeoutMs": {
    value: "30000",
    check: async ({ bq, transport, clock }) => {
      let signal: AbortSignal | undefined;
      transport.script = {
        publish: (_queue, _messages, given) => {
          signal = given;
          return hangForever();
        },
      };
      const publishing = assert.rejects(bq.publish(URN, {}), { code: "publish_uncertain" });
      // The last second of the timeout is a grace period, so the transport's signal aborts at 29 s.
      await clock.advance(28_999);
      assert.equal(signal?.aborted, false);
      await clock.advance(1);
      assert.equal(signal?.aborted, true);
      await clock.advance(1_000);
      await publishing;
    },
  },
  "SendOptions.signal": {
    value: "undefined",
    check: async ({ bq, transport }) => {
      await bq.publish(URN, {});
      assert.equal(transport.published.length, 1);
    },
  },
  "MessageOptions.queue": {
    value: "the definition's queue, or else the client's",
    check: async ({ bq, transport }) => {
      await bq.publish(URN, {});
      await bq.publishMany([{ message: URN, data: {} }]);
      await bq.publish(defineMessage(URN, z.object({}), { queue: "mail" }), {});
      assert.deepEqual(transport.published.map(({ queue }) => queue), ["shop", "shop", "mail"]);
    },
  },
  ...checkThatOptionIsNotSent("key", "undefined"),
  ...checkThatOptionIsNotSent("delayMs", "0"),
  ...checkThatOptionIsNotSent("at", "undefined"),
  ...checkThatOptionIsNotSent("cancelable", "false"),
  ...checkThatOptionIsNotSent("headers", "undefined"),
  "MessageOptions.traceId": {
    value: "a new UUID",
    check: async ({ bq, transport }) => {
      for (let n = 0; n < 2; n++) await bq.publish(URN, {});
      const ids = transport.published.map(({ messages }) =>
        parseBody(text(messages[0]!.body)).trace_id
      );
      for (const id of ids) assert.match(String(id), /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f-]{18}/);
      assert.notEqual(ids[0], ids[1]);
    },
  },
  "MessageOptions.messageId": {
    value: "a new UUID",
    check: async ({ bq }) => {
      const ids = [await bq.publish(URN, {}), await bq.publish(URN, {})];
      for (const id of ids) assert.match(id, /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f-]{18}/);
      assert.notEqual(ids[0], ids[1]);
    },
  },
  "HandleBatchOptions.maxSize": {
    value: "100",
    check: async ({ bq, transport, clock }) => {
      const sizes: number[] = [];
      bq.handleBatch(URN, ({ length }) => void sizes.push(length));
      for (let n = 0; n < 101; n++) transport.put("shop");
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(sizes, [100, 1]);
    },
  },
  "HandleBatchOptions.maxWaitMs": {
    value: "100",
    check: async ({ bq, transport, clock }) => {
      const timesMs: number[] = [];
      bq.handleBatch(URN, () => void timesMs.push(clock.now() - NOW_MS));
      transport.put("shop");
      await advanceUntilSettled(bq.consume(), clock);
      assert.deepEqual(timesMs, [100]);
    },
  },
  "MessageOptions.meta": {
    value: "undefined",
    check: async ({ bq, transport }) => {
      const id = await bq.publish(URN, {});
      const { meta } = parseBody(text(transport.published[0]!.messages[0]!.body));
      assert.deepEqual(meta, {
        id,
        queue: "shop",
        lang: "node",
        schema_version: 1,
        created_at: NOW_MS,
      });
    },
  },
  "RunOptions.queue": {
    value: "the client's queue",
    check: async ({ bq, clock }) => {
      const running = bq.run();
      await clock.advance(0);
      assert.deepEqual(bq.health().queues.map(({ queue }) => queue), ["shop"]);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    },
  },
  "RunOptions.queues": {
    value: "the queues in priority, or else the client's queue",
    check: async ({ bq, transport, clock }) => {
      const running = bq.run();
      await clock.advance(0);
      assert.deepEqual(transport.receives.map(({ queue }) => queue), ["shop"]);
      const ordered = bq.run({ priority: ["paid", "free"] });
      await clock.advance(0);
      assert.deepEqual(bq.health().queues.map(({ queue }) => queue), ["shop", "paid", "free"]);
      await advanceUntilSettled(Promise.all([bq.stop(), running, ordered]), clock);
    },
  },
  "RunOptions.priority": {
    value: "each queue has its own slots and limits",
    check: async ({ bq, transport, clock }) => {
      const running = bq.run({ queues: ["shop", "video"], rateLimit: { max: 2, perMs: 1_000 } });
      await clock.advance(0);
      assert.deepEqual(transport.receives.map(({ max }) => max), [2, 2]);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    },
  },
  "RunOptions.concurrency": {
    value: "the client's concurrency",
    check: async ({ bq, transport, clock }) => {
      const running = bq.run({ queues: ["shop", "video"] });
      await clock.advance(0);
      assert.deepEqual(transport.receives.map(({ max }) => max), [3, 3]);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    },
  },
  "RunOptions.signal": { value: "undefined", check: assertRunsUntilStopped },
  "RunOptions.forceSignal": { value: "undefined", check: assertRunsUntilStopped },
  "ConsumeOptions.queue": {
    value: "the client's queue",
    check: async ({ bq, transport, clock }) => {
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(transport.receives[0]?.queue, "shop");
    },
  },
  "ConsumeOptions.maxMessages": {
    value: "undefined",
    check: async ({ bq, transport, clock }) => {
      bq.handle(URN, () => {});
      for (let n = 0; n < 50; n++) transport.put("shop");
      assert.equal((await advanceUntilSettled(bq.consume(), clock)).handled, 50);
    },
  },
  "ConsumeOptions.waitMs": {
    value: "the client's pollTimeoutMs",
    check: async ({ bq, transport, clock }) => {
      await advanceUntilSettled(bq.consume(), clock);
      assert.deepEqual(transport.receives.map(({ waitMs }) => waitMs), [444]);
    },
  },
  "ConsumeOptions.concurrency": {
    value: "the client's concurrency",
    check: async ({ bq, transport, clock }) => {
      await advanceUntilSettled(bq.consume(), clock);
      assert.deepEqual(transport.receives.map(({ max }) => max), [3]);
    },
  },
  "ConsumeOptions.signal": {
    value: "undefined",
    check: async ({ bq, clock }) => {
      assert.equal((await advanceUntilSettled(bq.consume(), clock)).handled, 0);
    },
  },
};

function checkThatOptionIsNotSent(member: string, value: string): typeof DEFAULT_CHECKS {
  return {
    [`MessageOptions.${member}`]: {
      value,
      check: async ({ bq, transport }) => {
        await bq.publish(URN, {});
        assert.deepEqual(Object.keys(transport.published[0]!.messages[0]!), ["body", "canonical"]);
      },
    },
  };
}

async function assertRunsUntilStopped(
  { bq, clock, transport }: ClientFixture<ScriptedTransport>,
): Promise<void> {
  let hasStopped = false;
  const running = bq.run().finally(() => hasStopped = true);
  await clock.advance(3_600_000);
  assert.equal(hasStopped, false);
  // A loose lower bound for an hour of polls that each wait 444 ms.
  assert.ok(
    transport.receives.length > 3_000,
    `the worker polled ${transport.receives.length} times`,
  );
  await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
}

test("DEFAULT_CHECKS covers exactly the documented options of the client's methods", () => {
  const methodOptions = [...documented.keys()].filter((name) =>
    !/^(BabelQueueOptions|DeadLetterQueueOptions|RetryOptions|PublishRawOptions)\./.test(name)
  );
  assert.deepEqual(methodOptions.sort(), Object.keys(DEFAULT_CHECKS).sort());
});

for (const [name, { value, check }] of Object.entries(DEFAULT_CHECKS)) {
  test(`the default of ${name} is ${value}`, async () => {
    assert.equal(documented.get(name), value);
    const transport = new ScriptedTransport();
    await withClient({ transport, ...CLIENT_OPTIONS }, async (fixture) => {
      await fixture.bq.connect();
      await check(fixture);
    });
  });
}

test("without onUnknownUrn, a message with an unknown URN is retried twice and then dead-lettered", async () => {
  await withClient({}, async ({ bq, seen, clock }) => {
    await bq.publish(URN, {});
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(counts, { ...NO_COUNTS, retried: 2, deadLettered: 1 });
    assert.deepEqual(seen.of("unknown_urn").map(({ attempt }) => attempt), [1, 2, 3]);
    assert.equal(seen.of("deadLettered")[0]?.reason, "unknown_urn");
  });
});

test("without a prefetch option, a subscription's prefetch equals its concurrency", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, concurrency: 3 }, async ({ bq, clock }) => {
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    await advanceUntilSettled(bq.consume({ waitMs: 0, concurrency: 8 }), clock);
    assert.deepEqual(transport.subscriptions.map(({ prefetch }) => prefetch), [3, 8]);
  });
});

test("an explicit prefetch is used instead of the concurrency", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, concurrency: 3, prefetch: 20 }, async ({ bq, clock }) => {
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(transport.subscriptions.map(({ prefetch }) => prefetch), [20]);
  });
});

// Contract: C128, G41, G45.
test("by default a failing message gets three deliveries and is then dead-lettered", async () => {
  await withClient({}, async ({ bq, transport, seen, clock }) => {
    bq.handle(URN, () => {
      throw new Error("boom");
    });
    await bq.publishRaw("shop", bytes(DEFAULT_BODY));
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(counts, { ...NO_COUNTS, failed: 3, retried: 2, deadLettered: 1 });
    assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [0, 0]);
    assert.deepEqual(await transport.size("shop"), { ready: 0, delayed: 0, inFlight: 0 });
    assert.deepEqual(await transport.size("shop.dlq"), { ready: 1, delayed: 0, inFlight: 0 });
  });
});
