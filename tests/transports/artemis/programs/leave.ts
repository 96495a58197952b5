/**
 * A child process for `exit_test.ts`. It must exit by itself after `close()`, whatever has happened
 * to its connections. Its argument is a `LeavePlan` as JSON.
 *
 * It reports each stage on the control port, and waits for the test's reply. At `trouble`, the test
 * freezes the broker or stalls the connection. At `lost`, the test lets traffic through again.
 *
 * @module
 */

import { once } from "node:events";
import { connect } from "node:net";
import process from "node:process";
import { artemis } from "@bq/artemis";
import { BabelQueue } from "@bq/core";
import type { LeavePlan } from "../exit_test.ts";

const URN = "urn:babel:shop:paid";
const plan: LeavePlan = JSON.parse(process.argv[2] ?? "{}");
const { url, queue, how, idleTimeoutMs, shutdownTimeoutMs } = plan;
let changed = Promise.withResolvers<void>();
let hasDisconnected = false;
let hasReconnected = false;
let hasHandlerStarted = false;

/** Waits until `condition` holds, checking it again after each `notifyChange()`. */
async function waitUntil(condition: () => boolean): Promise<void> {
  while (!condition()) await changed.promise;
}

function notifyChange(): void {
  changed.resolve();
  changed = Promise.withResolvers();
}

const control = connect({ port: plan.control, host: "127.0.0.1" });
/** Reports a stage to the test, and waits for its reply. */
async function reportStage(stage: string): Promise<void> {
  control.write(`${stage}\n`);
  await once(control, "data");
}

const bq = new BabelQueue(artemis({ url, idleTimeoutMs }), {
  queue,
  shutdownTimeoutMs,
  onEvent: ({ type }) => {
    if (type === "connected") hasReconnected = hasDisconnected;
    if (type === "disconnected") hasDisconnected = true;
    notifyChange();
  },
});
const stop = new AbortController();
let running: Promise<unknown> = Promise.resolve();
if (how === "connecting") {
  void bq.publish(URN, {}).catch(() => {});
  await reportStage("connecting");
} else {
  await bq.publish(URN, {});
  if (how === "stopped") {
    bq.handle(URN, () => {
      hasHandlerStarted = true;
      notifyChange();
      return new Promise(() => {});
    });
    running = bq.run({ signal: stop.signal });
    await waitUntil(() => hasHandlerStarted);
  }
  await reportStage("trouble");
  if (how !== "stopped") await waitUntil(() => hasDisconnected);
  if (how === "replaced") {
    await reportStage("lost");
    await waitUntil(() => hasReconnected);
    await bq.publish(URN, {});
  }
}
control.destroy();
// The test measures the time from here to the exit.
process.stdout.write(`${Date.now()}\n`);
stop.abort();
await running;
await bq.close();
