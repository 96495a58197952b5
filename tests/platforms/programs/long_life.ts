/**
 * Calls each _verb_ (client operation) 100,000 times on a long-lived client, and prints what each
 * verb leaked as JSON, for `long_life_test.ts`. Unless the argument is `connected`, the calls start
 * while the client has no connection.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue, memory } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import { CountedAbort } from "../../fixtures/counted_abort.ts";
import { exitWhenStalled, waitUntilEmpty } from "./progress.ts";
import {
  handleVerbs,
  type Left,
  measure,
  retainedBytes,
  URN,
  type Verb,
  verbsOf,
} from "./verbs.ts";

const CALLS = 100_000;

exitWhenStalled();
const leaks = process.argv[2] === "connected"
  ? await measureConnected()
  : [await measureWhileConnecting(), ...await measureWhileRefused()];
console.log(JSON.stringify(leaks));

/** Measures every verb on the memory transport, while a worker handles the messages. */
async function measureConnected(): Promise<Left[]> {
  const longLivedSignal = new AbortController().signal;
  const bq = new BabelQueue(memory(), {
    queue: "work",
    concurrency: 100,
    maxAttempts: 2,
    onUnknownUrn: "delete",
    onEvent() {},
  });
  handleVerbs(bq, "work", longLivedSignal);
  const running = bq.run({ signal: longLivedSignal });
  const verbs: Verb[] = [
    ...verbsOf(bq, "work"),
    { name: "size", run: () => bq.size("work") },
    {
      name: "peek",
      run: async () => {
        for await (const _ of bq.peek("work"));
      },
    },
    {
      name: "consume",
      run: (signal) => bq.consume({ queue: "empty", waitMs: 0, signal }),
      atATime: 1,
    },
    { name: "connect", run: (signal) => bq.connect({ signal }) },
    {
      name: "publish with a delay and a timeout",
      run: (signal) => bq.publish(URN, {}, { delayMs: 1, timeoutMs: 5_000, signal }),
    },
  ];
  const leaks = await measure(verbs, CALLS, () => waitUntilEmpty(bq, "work"));
  await bq.stop();
  await running;
  await bq.close();
  return leaks;
}

/** Creates a memory transport that awaits `open` before it connects. */
function memoryWithOpenHook(open: () => Promise<void>): Transport {
  const transport = memory();
  const originalOpen = transport.open.bind(transport);
  transport.open = async (context) => {
    await open();
    await originalOpen(context);
  };
  return transport;
}

/** Measures publishes that start while the client is first connecting, and then succeed. */
async function measureWhileConnecting(): Promise<Left> {
  const { promise: opened, resolve: open } = Promise.withResolvers<void>();
  const bq = new BabelQueue(memoryWithOpenHook(() => opened), {
    queue: "work",
    concurrency: 100,
    deadLetter: true,
  });
  bq.handle(URN, () => {});
  const longLivedSignal = new AbortController().signal;
  const running = bq.run({ signal: longLivedSignal });
  const before = await retainedBytes();
  const publishes = Array.from({ length: CALLS }, () => bq.publish(URN, {}));
  // A few more publishes share a signal, to detect leaked listeners.
  const sharedAbort = new CountedAbort();
  for (let n = 0; n < 5; n++) publishes.push(bq.publish(URN, {}, { signal: sharedAbort.signal }));
  open();
  await Promise.all(publishes);
  publishes.length = 0;
  await waitUntilEmpty(bq, "work");
  const bytes = await retainedBytes() - before;
  const { listeners } = sharedAbort;
  await bq.stop();
  await running;
  await bq.close();
  return { verb: "publish before it is connected", calls: CALLS, bytes, listeners };
}

/** Measures calls that are aborted while there is no connection. */
async function measureWhileRefused(): Promise<Left[]> {
  const bq = new BabelQueue(memoryWithOpenHook(() => Promise.reject(new Error("refused"))), {
    onEvent() {},
  });
  const ignore = (): void => {};
  const verbs: Verb[] = [
    {
      name: "publish without a connection",
      run: (signal) => bq.publish(URN, {}, { timeoutMs: 5, signal }).then(ignore, ignore),
    },
    {
      name: "publishMany without a connection",
      run: (signal) =>
        bq.publishMany([{ message: URN, data: {} }], { timeoutMs: 5, signal }).then(ignore, ignore),
    },
    {
      name: "connect that is aborted",
      run: async (signal) => {
        const connectAbort = new AbortController();
        const connecting = bq.connect({ signal: connectAbort.signal }).then(ignore, ignore);
        const publishing = bq.publish(URN, {}, { timeoutMs: 5, signal }).then(ignore, ignore);
        connectAbort.abort();
        await Promise.all([connecting, publishing]);
      },
    },
  ];
  const leaks = await measure(verbs, CALLS);
  await bq.close();
  return leaks;
}
