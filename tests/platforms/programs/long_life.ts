/**
 * One client that lives long: 100,000 calls of each verb, with a connection or, without `connected` as its
 * argument, before there is one. Prints, as JSON, what each verb left behind.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue, memory } from "@bq/core";
import type { Transport } from "@bq/core/transport";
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
const left = process.argv[2] === "connected"
  ? await connected()
  : [await unconnected(), ...await refused()];
console.log(JSON.stringify(left));

/** Every verb on memory, whose messages are handled meanwhile. */
async function connected(): Promise<Left[]> {
  const long = new AbortController().signal;
  const bq = new BabelQueue(memory(), {
    queue: "work",
    concurrency: 100,
    maxAttempts: 2,
    onUnknownUrn: "delete",
    onEvent() {},
  });
  handleVerbs(bq, "work", long);
  const running = bq.run({ signal: long });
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
  const left = await measure(verbs, CALLS, () => waitUntilEmpty(bq, "work"));
  await bq.stop();
  await running;
  await bq.close();
  return left;
}

/** Makes a memory transport whose `open` the caller controls. */
function opening(open: () => Promise<void>): Transport {
  const transport = memory();
  const really = transport.open.bind(transport);
  transport.open = async (context) => {
    await open();
    await really(context);
  };
  return transport;
}

/** Publishes that begin while the first connection is being made and then succeed. */
async function unconnected(): Promise<Left> {
  const { promise: opened, resolve: open } = Promise.withResolvers<void>();
  const bq = new BabelQueue(opening(() => opened), {
    queue: "work",
    concurrency: 100,
    deadLetter: true,
  });
  bq.handle(URN, () => {});
  const long = new AbortController().signal;
  const running = bq.run({ signal: long });
  const before = await retainedBytes();
  const publishes = Array.from({ length: CALLS }, () => bq.publish(URN, {}));
  open();
  await Promise.all(publishes);
  publishes.length = 0;
  await waitUntilEmpty(bq, "work");
  const bytes = await retainedBytes() - before;
  await bq.stop();
  await running;
  await bq.close();
  return { verb: "publish before it is connected", calls: CALLS, bytes, listeners: 0 };
}

/** Measures calls that are aborted while there is no connection. */
async function refused(): Promise<Left[]> {
  const bq = new BabelQueue(opening(() => Promise.reject(new Error("refused"))), { onEvent() {} });
  const gone = (): void => {};
  const verbs: Verb[] = [
    {
      name: "publish without a connection",
      run: (signal) => bq.publish(URN, {}, { timeoutMs: 5, signal }).then(gone, gone),
    },
    {
      name: "publishMany without a connection",
      run: (signal) =>
        bq.publishMany([{ message: URN, data: {} }], { timeoutMs: 5, signal }).then(gone, gone),
    },
    {
      name: "connect that is aborted",
      run: async (signal) => {
        const early = new AbortController();
        const connecting = bq.connect({ signal: early.signal }).then(gone, gone);
        const beside = bq.publish(URN, {}, { timeoutMs: 5, signal }).then(gone, gone);
        early.abort();
        await Promise.all([connecting, beside]);
      },
    },
  ];
  const left = await measure(verbs, CALLS);
  await bq.close();
  return left;
}
