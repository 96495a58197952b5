/**
 * Tests how a client reports events (`runtime/api/events.ts`).
 *
 * A _listener_ is the `onEvent` callback or an `events()` iterator. Without a listener, warnings
 * and errors go to the console.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueEvent, describeEvent, memory } from "@bq/core";
import { fakeClock, inject } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  captureConsoleWarnings,
  DEFAULT_BODY,
  NOW_MS,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

/** Reads an iterator until it finishes, and returns the types of its events. */
async function readTypes(events: AsyncIterable<BabelQueueEvent>): Promise<string[]> {
  const types: string[] = [];
  for await (const { type } of events) types.push(type);
  return types;
}

test("a message that is retried and dead-lettered emits its events in order, with their levels", async () => {
  await withClient({ maxAttempts: 2, deadLetter: true }, async ({ bq, clock, seen }) => {
    bq.handle(URN, (_, ctx) => {
      if (ctx.attempt > 0) throw new Error("boom");
    });
    await inject(bq, "shop", DEFAULT_BODY);
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    await bq.close();
    assert.deepEqual(seen.events.map(({ type, level }) => `${level} ${type}`), [
      "info connected",
      "info started",
      "warn failed",
      "info retried",
      "warn failed",
      "warn deadLettered",
      "info stopped",
    ]);
    const subject = { queue: "shop", urn: URN, messageId: "6f1c2a3e-0000-4000-8000-000000000001" };
    const [first, second] = seen.of("failed");
    assert.deepEqual({ ...first, error: null }, {
      level: "warn",
      type: "failed",
      error: null,
      durationMs: 0,
      ...subject,
      attempt: 1,
    });
    assert.equal(second?.attempt, 2);
  });
});

test("the 'handled' event reports the handler's duration", async () => {
  await withClient({}, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => clock.sleep(250));
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(
      seen.of("handled").map(({ durationMs, attempt }) => ({ durationMs, attempt })),
      [
        { durationMs: 250, attempt: 1 },
      ],
    );
  });
});

test("events() yields the events emitted after the call, and finishes when the client closes", async () => {
  await withClient({}, async ({ bq, seen }) => {
    await bq.connect();
    const firstIterator = bq.events();
    const secondIterator = bq.events();
    bq.handle(URN, () => {});
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });
    const reading = Promise.all([readTypes(firstIterator), readTypes(secondIterator)]);
    await bq.close();
    const types = ["started", "handled", "stopped"];
    assert.deepEqual(await reading, [types, types]);
    assert.deepEqual(seen.events.map(({ type }) => type), ["connected", ...types]);
    assert.deepEqual(await firstIterator.next(), { done: true, value: undefined });
  });
});

test("close() finishes a waiting events() iterator, and any iterator created later", async () => {
  await withClient({}, async ({ bq }) => {
    const events = bq.events();
    const waiting = [events.next(), events.next()];
    await bq.close();
    for (const result of await Promise.all(waiting)) assert.equal(result.done, true);
    assert.deepEqual(await readTypes(bq.events()), []);
  });
});

test("concurrent next() calls on an events() iterator each receive one event, in order", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    const events = bq.events();
    const waiting = [events.next(), events.next()];
    await bq.connect();
    transport.context!.emit({ type: "disconnected" });
    const types = (await Promise.all(waiting)).map(({ value }) => value.type);
    assert.deepEqual(types, ["connected", "disconnected"]);
  });
});

test("breaking out of an events() loop finishes the iterator and discards its unread events", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    const events = bq.events();
    await bq.connect();
    transport.context!.emit({ type: "disconnected" });
    for await (const _ of events) break;
    assert.deepEqual(await events.next(), { done: true, value: undefined });
    transport.context!.emit({ type: "connected" });
    assert.deepEqual(await events.next(), { done: true, value: undefined });
    assert.deepEqual(await events.return?.(), { done: true, value: undefined });
  });
});

test("an unread iterator keeps the last 10,000 events", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    await bq.connect();
    const events = bq.events();
    for (let n = 0; n < 12_345; n++) {
      transport.context!.emit({ type: "warning", code: "topic", message: String(n) });
    }
    const kept: string[] = [];
    const reading = (async () => {
      for await (const event of events) {
        if (event.type === "warning") kept.push(event.message);
      }
    })();
    await bq.close();
    await reading;
    assert.equal(kept.length, 10_000);
    // The oldest 2,345 of the 12,345 events were discarded.
    assert.equal(kept[0], "2345");
    assert.equal(kept.at(-1), "12344");
  });
});

/**
 * Runs a client whose only message fails twice and is dropped. Returns what the client passed to
 * `console.warn`, one entry per call.
 */
async function runFailingMessage(
  options: { readonly onEvent?: (event: BabelQueueEvent) => void },
  beforeRun: (bq: BabelQueue) => void = () => {},
): Promise<string[]> {
  return await captureConsoleWarnings(async () => {
    const clock = fakeClock(NOW_MS);
    const bq = new BabelQueue(memory(), { queue: "shop", clock, maxAttempts: 2, ...options });
    beforeRun(bq);
    bq.handle(URN, () => {
      throw new Error("boom");
    });
    await inject(bq, "shop", DEFAULT_BODY);
    const running = bq.run();
    await clock.advance(0);
    await advanceUntilSettled(Promise.all([bq.close(), running]), clock);
  });
}

// Contract: G56.
test("without a listener only warnings and errors go to the console", async () => {
  const subject = `queue=shop urn=${URN} messageId=6f1c2a3e-0000-4000-8000-000000000001`;
  const lines = await runFailingMessage({});
  assert.deepEqual(lines.map((line) => line.split("\n")[0]), [
    `BabelQueue failed: error=Error: boom durationMs=0 ${subject} attempt=1`,
    `BabelQueue failed: error=Error: boom durationMs=0 ${subject} attempt=2`,
    `BabelQueue deadLettered: reason=failed deadLetterQueue=shop.dlq ${subject} attempt=2`,
  ]);
});

test("the console shows a stack trace for handler errors, but not for other events", async () => {
  const lines = await runFailingMessage({});
  const stacks = lines.map((line) => line.split("\n").slice(1).join("\n"));
  assert.equal(stacks.length, 3);
  const [firstFailure, secondFailure, deadLettered] = stacks;
  // The handler is defined in this file, so its stack names the file.
  assert.match(firstFailure!, /events_test/);
  assert.match(secondFailure!, /events_test/);
  assert.equal(deadLettered, "");
});

test("with an onEvent callback, nothing goes to the console", async () => {
  const types: string[] = [];
  assert.deepEqual(await runFailingMessage({ onEvent: ({ type }) => types.push(type) }), []);
  assert.ok(types.includes("deadLettered"), `the events were ${types}`);
});

test("with an events() iterator, nothing goes to the console", async () => {
  let reading: Promise<string[]> | undefined;
  assert.deepEqual(await runFailingMessage({}, (bq) => reading = readTypes(bq.events())), []);
  const types = (await reading)!;
  assert.ok(types.includes("deadLettered"), `the events were ${types}`);
});

test("onEvent and events() together receive the same events, and the console receives none", async () => {
  let reading: Promise<string[]> | undefined;
  const callbackTypes: string[] = [];
  const options = { onEvent: ({ type }: BabelQueueEvent) => callbackTypes.push(type) };
  assert.deepEqual(await runFailingMessage(options, (bq) => reading = readTypes(bq.events())), []);
  assert.deepEqual(callbackTypes, await reading);
});

test("warnings go to the console again after the last events() iterator is closed", async () => {
  const transport = new ScriptedTransport();
  const lines = await captureConsoleWarnings(async () => {
    const bq = new BabelQueue(transport);
    await bq.connect();
    const events = bq.events();
    transport.context!.emit({ type: "warning", code: "topic", message: "for the reader" });
    await events.return?.();
    transport.context!.emit({ type: "warning", code: "blocked", message: "for the console" });
    await bq.close();
  });
  assert.deepEqual(lines, ["BabelQueue warning: code=blocked message=for the console"]);
});

const BROKEN_CALLBACKS = [
  {
    what: "throws",
    fail: () => {
      throw new Error("broken listener");
    },
  },
  { what: "rejects", fail: () => Promise.reject(new Error("broken listener")) },
];

for (const { what, fail } of BROKEN_CALLBACKS) {
  test(`an onEvent callback that ${what} is logged once, and still receives every event`, async () => {
    let calls = 0;
    let reading: Promise<string[]> | undefined;
    const onEvent = (): void => {
      calls++;
      return fail() as unknown as void;
    };
    const lines = await runFailingMessage({ onEvent }, (bq) => reading = readTypes(bq.events()));
    assert.deepEqual(lines.map((line) => line.split("\n")[0]), [
      "BabelQueue: the onEvent callback threw Error: broken listener",
    ]);
    const types = (await reading)!;
    assert.equal(calls, types.length);
    assert.ok(types.includes("deadLettered"), `the events were ${types}`);
  });
}

test("an onEvent callback can call health(), publish() and close()", async () => {
  const clock = fakeClock();
  const callsFromCallback: Promise<unknown>[] = [];
  const bq: BabelQueue = new BabelQueue(memory(), {
    clock,
    deadLetter: true,
    onEvent: ({ type }) => {
      bq.health();
      if (type === "handled") {
        callsFromCallback.push(bq.publish("urn:babel:emitted", {}), bq.close());
      }
    },
  });
  bq.handle(URN, () => {});
  await bq.publish(URN, {});
  const running = bq.run();
  await advanceUntilSettled(running, clock);
  assert.equal(callsFromCallback.length, 2);
  await Promise.all(callsFromCallback);
});

const DESCRIPTIONS: readonly { what: string; event: BabelQueueEvent; line: string }[] = [
  {
    what: "prints only the type of an event without fields",
    event: { level: "info", type: "connected" },
    line: "BabelQueue connected",
  },
  {
    what: "omits an absent error",
    event: { level: "warn", type: "disconnected" },
    line: "BabelQueue disconnected",
  },
  {
    what: "prints an error's name and message",
    event: { level: "warn", type: "disconnected", error: new TypeError("reset") },
    line: "BabelQueue disconnected: error=TypeError: reset",
  },
  {
    what: "prints an array as JSON",
    event: { level: "info", type: "started", queues: ["shop", "video"] },
    line: 'BabelQueue started: queues=["shop","video"]',
  },
  {
    what: "omits empty strings",
    event: {
      level: "warn",
      type: "poison",
      cause: "not JSON",
      queue: "shop",
      urn: "",
      messageId: "",
      attempt: 1,
    },
    line: "BabelQueue poison: cause=not JSON queue=shop attempt=1",
  },
  {
    what: "prints an object as JSON",
    event: {
      level: "warn",
      type: "warning",
      code: "delayCut",
      message: "cut",
      subject: { queue: "q", urn: "u", messageId: "m", attempt: 2 },
    },
    line:
      'BabelQueue warning: code=delayCut message=cut subject={"queue":"q","urn":"u","messageId":"m","attempt":2}',
  },
  {
    what: "keeps a field that is zero",
    event: { level: "error", type: "shutdownTimedOut", unfinished: 0 },
    line: "BabelQueue shutdownTimedOut: unfinished=0",
  },
];

for (const { what, event, line } of DESCRIPTIONS) {
  test(`describeEvent() ${what}`, () => {
    assert.equal(describeEvent(event), line);
  });
}
