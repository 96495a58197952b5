/**
 * Tests how the client and its methods validate their options (`options.ts`, `run_options.ts`,
 * `publish_options.ts` and `router.ts` in `runtime/api/`).
 *
 * An option's _requirement_ is the text after "it must be" in its error message.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { BabelQueue, BabelQueueError, type BabelQueueOptions, memory } from "@bq/core";
import { resolveOptions } from "../../../runtime/api/options.ts";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";

const MAX = Number.MAX_SAFE_INTEGER;
const INTEGER = `an integer from 1 to ${MAX}`;
const DURATION = `a number of milliseconds from 0 to ${MAX}`;
const POSITIVE = `a number of milliseconds from 1 to ${MAX}`;
const TEXT = "a non-empty string";
const FLAG = "true or false";
const FUNCTION = "a function";

const nonNumbers = ["7", null, true, NaN, Infinity, -Infinity, -1, MAX + 1, {}, [], 7n];
const nonIntegers = [...nonNumbers, 0, 1.5];
const nonTexts = ["", 7, true, {}, [], () => {}];
const nonFlags = ["true", 0, 1, null, {}];

interface OptionCase {
  readonly name: string;
  readonly requirement: string;
  /** Values that do not meet the requirement. */
  readonly invalid: readonly unknown[];
}

const CLIENT_OPTIONS: readonly OptionCase[] = [
  { name: "queue", requirement: TEXT, invalid: [...nonTexts, null] },
  {
    name: "onUnknownUrn",
    requirement: "one of fail, delete, release, dead_letter",
    invalid: ["FAIL", "deadLetter", "", null],
  },
  { name: "maxAttempts", requirement: INTEGER, invalid: nonIntegers },
  {
    name: "deadLetter",
    requirement: "true, false, a queue name, or { queue, suffix }",
    invalid: [
      "",
      7,
      null,
      [],
      () => {},
    ],
  },
  { name: "deadLetter.queue", requirement: TEXT, invalid: nonTexts },
  { name: "deadLetter.suffix", requirement: TEXT, invalid: [...nonTexts, null] },
  { name: "retry", requirement: "an object", invalid: [null, 5, "1s", [100], () => {}] },
  { name: "retry.baseMs", requirement: DURATION, invalid: nonNumbers },
  {
    name: "retry.multiplier",
    requirement: "a finite number of at least 1",
    invalid: ["2", null, NaN, Infinity, 0.99, -1, 0],
  },
  { name: "retry.maxMs", requirement: DURATION, invalid: nonNumbers },
  { name: "retry.jitter", requirement: "one of none, full", invalid: ["half", "", null, true, 0] },
  { name: "retry.maxLocalDelayMs", requirement: DURATION, invalid: nonNumbers },
  { name: "unknownUrnReleaseDelayMs", requirement: DURATION, invalid: nonNumbers },
  { name: "shutdownTimeoutMs", requirement: DURATION, invalid: nonNumbers },
  { name: "concurrency", requirement: INTEGER, invalid: nonIntegers },
  { name: "prefetch", requirement: INTEGER, invalid: nonIntegers },
  { name: "strict", requirement: FLAG, invalid: nonFlags },
  { name: "handlerTimeoutMs", requirement: POSITIVE, invalid: [...nonNumbers, 0, 0.5] },
  { name: "pollTimeoutMs", requirement: DURATION, invalid: nonNumbers },
  { name: "onEvent", requirement: FUNCTION, invalid: ["log", null, {}, 1] },
  {
    name: "clock",
    requirement: "an object with now(), elapsed() and sleep()",
    invalid: [
      null,
      5,
      {},
      () => 0,
      { now: () => 0, sleep: () => Promise.resolve() },
    ],
  },
  { name: "random", requirement: FUNCTION, invalid: [0.5, null, {}, Math] },
];

/** Returns a value as an error message should show it. */
function describeValue(value: unknown): string {
  if (typeof value === "string") return `'${value}'`;
  if (Array.isArray(value)) return "an array";
  if (typeof value === "function") return "a function";
  if (typeof value === "object" && value !== null) return "an object";
  return String(value);
}

/** Asserts that `run` throws an error that names the option, its value and its requirement. */
function assertInvalidOption(
  run: () => unknown,
  name: string,
  value: unknown,
  requirement: string,
): void {
  const shown = describeValue(value);
  assert.throws(run, (error) => {
    assert.ok(error instanceof BabelQueueError, `${name} = ${shown}: ${error}`);
    assert.equal(error.code, "invalid_option");
    assert.equal(
      typeof value === "string" ? error.message.replace(/, not a string$/, "") : error.message,
      `Cannot set option '${name}' to ${shown}: it must be ${requirement}`,
    );
    return true;
  }, `${name} = ${shown} was accepted`);
}

/** Builds client options from a name that may be nested, such as `retry.baseMs`. */
function optionsWith(name: string, value: unknown): BabelQueueOptions {
  const [first, second] = name.split(".");
  return (second === undefined
    ? { [first!]: value }
    : { [first!]: { [second]: value } }) as BabelQueueOptions;
}

for (const { name, requirement, invalid } of CLIENT_OPTIONS) {
  // Contract: C128, G45.
  test(`new BabelQueue() refuses '${name}' when it is not ${requirement}`, () => {
    for (const value of invalid) {
      assertInvalidOption(
        () => new BabelQueue(memory(), optionsWith(name, value)),
        name,
        value,
        requirement,
      );
    }
  });
}

test("new BabelQueue() accepts each option's boundary values, and undefined", () => {
  const validValues: Record<string, readonly unknown[]> = {
    "queue": ["q", "a b"],
    "onUnknownUrn": ["fail", "delete", "release", "dead_letter"],
    "maxAttempts": [1, MAX],
    "deadLetter": [true, false, "dead", {}],
    "deadLetter.queue": ["dead", null],
    "deadLetter.suffix": ["-dead"],
    "retry": [{}],
    "retry.baseMs": [0, 0.5, MAX],
    "retry.multiplier": [1, 1.5, Number.MAX_VALUE],
    "retry.maxMs": [0, MAX],
    "retry.jitter": ["none", "full"],
    "retry.maxLocalDelayMs": [0, MAX],
    "unknownUrnReleaseDelayMs": [0, MAX],
    "shutdownTimeoutMs": [0, MAX],
    "concurrency": [1, MAX],
    "prefetch": [1, MAX],
    "strict": [true, false],
    "handlerTimeoutMs": [1, MAX],
    "pollTimeoutMs": [0, MAX],
    "onEvent": [() => {}],
    "clock": [{ now: () => 0, elapsed: () => 0, sleep: () => Promise.resolve() }],
    "random": [() => 0],
  };
  // Every option that is tested with invalid values must also be tested with valid ones.
  assert.deepEqual(Object.keys(validValues).sort(), CLIENT_OPTIONS.map(({ name }) => name).sort());
  for (const [name, values] of Object.entries(validValues)) {
    for (const value of [...values, undefined]) {
      assert.doesNotThrow(
        () => new BabelQueue(memory(), optionsWith(name, value)),
        `${name} = ${inspect(value)}`,
      );
    }
  }
});

const invalidOption = (message: RegExp) => ({ code: "invalid_option", message });
/** Lets a test pass options that the type checker would refuse. */
const untyped = (options: object): never => options as never;

test("new BabelQueue() throws for an unknown option, and lists the valid ones", () => {
  const listsClientOptions =
    /^Cannot set option 'maxRetries': unknown option; valid options are queue, onUnknownUrn, .*random$/;
  assert.throws(
    () => new BabelQueue(memory(), untyped({ maxRetries: 3 })),
    invalidOption(listsClientOptions),
  );
  assert.throws(
    () => new BabelQueue(memory(), untyped({ retry: { delayMs: 3 } })),
    invalidOption(
      /^Cannot set option 'retry\.delayMs': unknown option; valid options are baseMs, multiplier, maxMs,/,
    ),
  );
});

test("new BabelQueue() throws for an option named after a member of Object.prototype", () => {
  for (const name of ["constructor", "toString", "hasOwnProperty"]) {
    assert.throws(
      () => new BabelQueue(memory(), untyped({ [name]: 1 })),
      invalidOption(RegExp(name)),
      name,
    );
  }
});

test("handle() throws for an unknown option, and lists the valid ones", async () => {
  const bq = new BabelQueue(memory());
  assert.throws(
    () => bq.handle(URN, () => {}, untyped({ retries: 1 })),
    invalidOption(
      /'retries': unknown option; valid options are queue, maxAttempts, retry, timeoutMs, bigint, onFinalFailure$/,
    ),
  );
  await bq.close();
});

test("run() and consume() reject an unknown option, and list the valid ones", async () => {
  const bq = new BabelQueue(memory());
  await assert.rejects(
    bq.run(untyped({ topic: "shop" })),
    invalidOption(
      /'topic': unknown option; valid options are queue, queues, priority, concurrency, rateLimit, circuitBreaker, signal, forceSignal$/,
    ),
  );
  await assert.rejects(
    bq.consume(untyped({ max: 1 })),
    invalidOption(
      /'max': unknown option; valid options are queue, maxMessages, waitMs, concurrency, rateLimit, circuitBreaker, signal$/,
    ),
  );
  await bq.close();
});

test("the publish methods reject an unknown option, and list the valid ones", async () => {
  const bq = new BabelQueue(memory());
  await assert.rejects(
    bq.publish(URN, {}, untyped({ delay: 1 })),
    invalidOption(/'delay': unknown option; valid options are key, delayMs, .*cancelable/),
  );
  await assert.rejects(
    bq.publishMany([], untyped({ queue: "shop" })),
    invalidOption(/'queue': unknown option; valid options are timeoutMs, signal$/),
  );
  await assert.rejects(
    bq.publishMany([untyped({ message: URN, data: {} }), untyped({ message: URN, date: {} })]),
    invalidOption(/'items\[1\]\.date': unknown option; valid options are key, .*message, data/),
  );
  await assert.rejects(
    bq.publishRaw("shop", new Uint8Array(), untyped({ queue: "shop" })),
    invalidOption(
      /'queue': unknown option; valid options are key, delayMs, at, headers, timeoutMs, signal$/,
    ),
  );
  await bq.close();
});

test("new BabelQueue() throws if its options are not an object", () => {
  for (const options of [null, 5, "queue", [], () => {}]) {
    assertInvalidOption(
      () => new BabelQueue(memory(), options as never),
      "options",
      options,
      "an object",
    );
  }
});

test("run() rejects an array as its options, and publishMany() rejects a null item", async () => {
  const bq = new BabelQueue(memory());
  await assert.rejects(bq.run([] as never), /Cannot set option 'options' to an array/);
  await assert.rejects(bq.publishMany([null as never]), /Cannot set option 'items\[0\]' to null/);
  await bq.close();
});

test("changing the options object after construction does not affect the client", async () => {
  const retry = { baseMs: 5 };
  const options = { queue: "first", deadLetter: true, retry };
  const transport = memory();
  const bq = new BabelQueue(transport, options);
  options.queue = "second";
  retry.baseMs = 60_000;
  await bq.publish(URN, {});
  assert.equal((await transport.size("first")).ready, 1);
  await bq.close();
});

test("changing the retry object after construction does not affect the retry delay", async () => {
  const retry = { baseMs: 5 };
  await withClient({ retry }, async ({ bq, clock, seen }) => {
    retry.baseMs = 60_000;
    bq.handle(URN, () => Promise.reject(new Error("boom")));
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(seen.of("retried")[0]?.delayMs, 5);
  });
});

/** Asserts that `call` throws or rejects for each invalid value of each option in `table`. */
async function assertRefusesEach(
  call: (options: never) => unknown,
  table: readonly OptionCase[],
  shownAs: (name: string) => string = (name) => name,
): Promise<void> {
  for (const { name, requirement, invalid } of table) {
    for (const value of invalid) {
      let thrown: unknown;
      try {
        await call({ [name]: value } as never);
      } catch (error) {
        thrown = error;
      }
      assertInvalidOption(
        () => {
          if (thrown !== undefined) throw thrown;
        },
        shownAs(name),
        value,
        requirement,
      );
    }
  }
}

const nonSignals = [null, {}, new AbortController(), "stop", 5];
const SIGNAL = "an AbortSignal";
const SEND_OPTIONS = [
  { name: "timeoutMs", requirement: POSITIVE, invalid: [...nonNumbers, 0] },
  { name: "signal", requirement: SIGNAL, invalid: nonSignals },
] as const;
const RAW_OPTIONS = [
  { name: "key", requirement: "a string, bytes or null", invalid: [5, {}, [1], true] },
  { name: "delayMs", requirement: DURATION, invalid: nonNumbers },
  {
    name: "headers",
    requirement: "a plain object; convert Headers or a Map with Object.fromEntries()",
    invalid: [null, "a=b", 5, ["a"], new Map([["a", "b"]]), new Headers({ a: "b" })],
  },
  ...SEND_OPTIONS,
] as const;
const MESSAGE_OPTIONS = [
  ...RAW_OPTIONS,
  { name: "queue", requirement: TEXT, invalid: [...nonTexts, null] },
  { name: "traceId", requirement: "a string", invalid: [null, 5, {}] },
  { name: "meta", requirement: "an object", invalid: [null, "x", 5] },
] as const;

test("handle() throws for an invalid option, and names its value and requirement", async () => {
  const bq = new BabelQueue(memory());
  await assertRefusesEach((options) => bq.handle(URN, () => {}, options), [
    { name: "queue", requirement: TEXT, invalid: [...nonTexts, null] },
    { name: "maxAttempts", requirement: INTEGER, invalid: nonIntegers },
    { name: "timeoutMs", requirement: POSITIVE, invalid: [...nonNumbers, 0] },
    { name: "bigint", requirement: FLAG, invalid: nonFlags },
  ]);
  await bq.close();
});

test("run() rejects an invalid option, and names its value and requirement", async () => {
  const bq = new BabelQueue(memory());
  await assertRefusesEach((options) => bq.run(options), [
    { name: "concurrency", requirement: INTEGER, invalid: nonIntegers },
    { name: "signal", requirement: SIGNAL, invalid: nonSignals },
    { name: "forceSignal", requirement: SIGNAL, invalid: nonSignals },
  ]);
  await bq.close();
});

test("consume() rejects an invalid option, and names its value and requirement", async () => {
  const bq = new BabelQueue(memory());
  await assertRefusesEach((options) => bq.consume(options), [
    { name: "queue", requirement: TEXT, invalid: [...nonTexts, null] },
    { name: "maxMessages", requirement: INTEGER, invalid: nonIntegers },
    { name: "waitMs", requirement: DURATION, invalid: nonNumbers },
    { name: "concurrency", requirement: INTEGER, invalid: nonIntegers },
    { name: "signal", requirement: SIGNAL, invalid: nonSignals },
  ]);
  await bq.close();
});

const INVALID_QUEUES = [
  { queues: [], message: /option 'queues' is empty/ },
  { queues: {}, message: /option 'queues' is empty/ },
  {
    queues: ["shop", ""],
    message: /Cannot set option 'queues' to '': it must be a non-empty string/,
  },
  { queues: [7], message: /Cannot set option 'queues' to 7/ },
  {
    queues: { shop: 0 },
    message: /Cannot set option 'queues\.shop' to 0: it must be an integer from 1/,
  },
  { queues: { shop: "8" }, message: /Cannot set option 'queues\.shop' to '8'/ },
  { queues: { shop: 1.5 }, message: /Cannot set option 'queues\.shop' to 1\.5/ },
  { queues: { "": 1 }, message: /Cannot set option 'queues' to ''/ },
  { queues: "shop", message: /Cannot set option 'queues' to 'shop': it must be/ },
  { queues: 5, message: /Cannot set option 'queues' to 5: it must be/ },
  { queues: null, message: /Cannot set option 'queues' to null: it must be/ },
];

for (const { queues, message } of INVALID_QUEUES) {
  test(`run() rejects ${JSON.stringify(queues)} as its queues, and names what is invalid`, async () => {
    const bq = new BabelQueue(memory());
    await assert.rejects(bq.run({ queues: queues as never }), { code: "invalid_option", message });
    await bq.close();
  });
}

test("publish(), publishMany() and publishRaw() reject invalid options, and send nothing", async () => {
  const transport = memory();
  const bq = new BabelQueue(transport);
  await assertRefusesEach((options) => bq.publish(URN, {}, options), MESSAGE_OPTIONS);
  await assertRefusesEach(
    (options) => bq.publishMany([{ message: URN, data: {}, ...options as object }]),
    MESSAGE_OPTIONS.filter(({ name }) => name !== "timeoutMs" && name !== "signal"),
    (name) => `items[0].${name}`,
  );
  await assertRefusesEach((options) => bq.publishMany([], options), SEND_OPTIONS);
  await assertRefusesEach(
    (options) => bq.publishRaw("shop", new Uint8Array(), options),
    RAW_OPTIONS,
  );
  for (const queue of nonTexts) {
    await assert.rejects(
      bq.publishRaw(queue as never, new Uint8Array()),
      /option 'queue'/,
      `queue: ${inspect(queue)}`,
    );
  }
  for (const body of ["text", null, [1], new ArrayBuffer(1)]) {
    await assert.rejects(
      bq.publishRaw("shop", body as never),
      /option 'body' .* a Uint8Array$/,
      `body: ${inspect(body)}`,
    );
  }
  await bq.connect();
  for (const queue of ["default", "shop"]) {
    assert.deepEqual(await transport.size(queue), { ready: 0, delayed: 0, inFlight: 0 });
  }
  await bq.close();
});

test("inherited options take effect, and their getters are read only once", async () => {
  const reads: Record<string, number> = {};
  const countRead = <T>(name: string, value: T): T => {
    reads[name] = (reads[name] ?? 0) + 1;
    return value;
  };
  class OptionsWithGetters {
    get queue(): string {
      return countRead("queue", "orders");
    }
    get delayMs(): number {
      return countRead("delayMs", 5_000);
    }
  }
  const bq = new BabelQueue(
    memory(),
    Object.create({ queue: "home", retry: Object.create({ baseMs: 5 }) }),
  );
  await bq.publish("urn:babel:a:b", {});
  await bq.publish("urn:babel:a:b", {}, new OptionsWithGetters());
  assert.deepEqual(reads, { queue: 1, delayMs: 1 });
  assert.equal((await bq.size("home")).ready, 1);
  assert.equal((await bq.size("orders")).delayed, 1);
  await bq.publishMany([Object.create({ message: "urn:babel:a:b", data: {}, queue: "many" })]);
  assert.equal((await bq.size("many")).ready, 1);
  // Add a second message, so that `max` has one to leave out.
  await bq.publish("urn:babel:a:b", {});
  assert.equal((await Array.fromAsync(bq.peek("home", Object.create({ max: 1 })))).length, 1);
  await bq.close();
});

test("resolveOptions() reads an inherited field of an inherited retry option", () => {
  assert.equal(
    resolveOptions(Object.create({ retry: Object.create({ baseMs: 5 }) })).retry.baseMs,
    5,
  );
});

test("an invalid option is refused even if it is inherited from a prototype", async () => {
  const bq = new BabelQueue(memory());
  const refusal = { code: "invalid_option" };
  const inherited = (options: object): never => Object.create(options) as never;
  assert.throws(() => new BabelQueue(memory(), inherited({ maxAttempts: 0 })), refusal);
  assert.throws(() => new BabelQueue(memory(), { retry: inherited({ baseMs: -1 }) }), refusal);
  assert.throws(() => memory(inherited({ leaseMs: 0 })), refusal);
  assert.throws(() => bq.handle("urn:babel:a:b", () => {}, inherited({ maxAttempts: 0 })), refusal);
  await assert.rejects(bq.publish("urn:babel:a:b", {}, inherited({ timeoutMs: -5 })), refusal);
  await assert.rejects(bq.publishMany([inherited({ delayMs: -5 })]), refusal);
  await assert.rejects(bq.publishRaw("shop", new Uint8Array(), inherited({ headers: 5 })), refusal);
  await assert.rejects(bq.run(inherited({ concurrency: 0 })), refusal);
  await assert.rejects(bq.consume(inherited({ maxMessages: 0 })), refusal);
  await assert.rejects(bq.connect(inherited({ signal: 5 })), refusal);
  await assert.rejects(Array.fromAsync(bq.peek("shop", inherited({ max: 0 }))), refusal);
  await bq.close();
});

test("run() rejects a sparse array of queues", async () => {
  const bq = new BabelQueue(memory());
  await assert.rejects(bq.run({ queues: [, "shop"] as never }), { code: "invalid_option" });
  await bq.close();
});

test("publish() accepts a headers object without a prototype", async () => {
  const bq = new BabelQueue(memory());
  const headers = Object.assign(Object.create(null), { tenant: "7" });
  await bq.publish("urn:babel:a:b", {}, { headers });
  const [seen] = await Array.fromAsync(bq.peek());
  assert.deepEqual({ ...seen!.headers }, { tenant: "7" });
  await bq.close();
});

for (const drawn of [NaN, -1, 1, 7, "0.5", undefined]) {
  test(`a random() that returns ${inspect(drawn)}, which is not a number in [0, 1), counts as 0`, () => {
    assert.equal(resolveOptions({ random: () => drawn as number }).random(), 0);
  });
}

test("a random() that throws counts as 0", () => {
  const broken = (): number => {
    throw new Error("no entropy");
  };
  assert.equal(resolveOptions({ random: broken }).random(), 0);
});

test("a valid result of random() is used unchanged", () => {
  assert.equal(resolveOptions({ random: () => 0.25 }).random(), 0.25);
});

const BULLMQ_EQUIVALENTS = {
  delay: "the publish option 'delayMs'",
  attempts: "the handler or client option 'maxAttempts'",
  backoff: "the handler or client option 'retry'",
  jobId: "'messageId'",
  priority: "a separate queue, and the option 'priority' of run",
};

for (const [option, advice] of Object.entries(BULLMQ_EQUIVALENTS)) {
  test(`publish() and handle() refuse BullMQ's option '${option}', and name its equivalent`, async () => {
    const bq = new BabelQueue(memory());
    const hint = new RegExp(`for BullMQ's '${option}', use ${advice}`);
    await assert.rejects(bq.publish("urn:babel:mails:send", {}, { [option]: 1 }), hint);
    assert.throws(() => bq.handle("urn:babel:mails:send", () => {}, { [option]: 1 }), hint);
    await bq.close();
  });
}

const REMOVED_OPTIONS = [
  { name: "deadLetterQueue", options: { deadLetterQueue: "graveyard" } },
  { name: "deadLetterSuffix", options: { deadLetterSuffix: "-bad" } },
  { name: "retry.maxHoldMs", options: { retry: { maxHoldMs: 1_000 } } },
];

for (const { name, options } of REMOVED_OPTIONS) {
  test(`the option '${name}' is rejected by name, and not ignored`, () => {
    assert.throws(() => new BabelQueue(memory(), options as never), {
      code: "invalid_option",
      message: new RegExp(`'${name}': unknown option`),
    });
  });
}

test("size() rejects a number in place of its options", () =>
  withClient({}, async ({ bq }) => {
    await assert.rejects(bq.size("orders", 0 as never), { code: "invalid_option" });
  }));
