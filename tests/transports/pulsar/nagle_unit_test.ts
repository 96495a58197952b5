/**
 * The frames of a WebSocket consumer: Deno adds pings to its acknowledgements, and Bun and Node add none.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { fakeClock } from "@bq/core/testing";
import type { Consumer } from "../../../transports/pulsar/client.ts";
import type { Admin } from "../../../transports/pulsar/clients/admin_api.ts";
import { WebSocketAdapter } from "../../../transports/pulsar/clients/websocket.ts";
import { Topic } from "../../../transports/pulsar/connecting/topics.ts";
import type { PulsarReceived } from "../../../transports/pulsar/message.ts";
import { resolveOptions } from "../../../transports/pulsar/options.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";

const IS_DENO = "Deno" in globalThis;
const MESSAGE = { id: "CAEQAQ==" } as PulsarReceived;
const SHORT_NAMES: Record<string, string> = { isEndOfTopic: "ping", negativeAcknowledge: "nack" };

/** Records the types of its frames, and answers only when the test says so. */
class RecordingSocket extends EventTarget {
  static latest: RecordingSocket;
  readonly sent: string[] = [];

  constructor() {
    super();
    RecordingSocket.latest = this;
    queueMicrotask(() => this.dispatchEvent(new Event("open")));
  }

  send(frame: string): void {
    const { type = "ack" } = JSON.parse(frame);
    this.sent.push(SHORT_NAMES[type] ?? type);
  }

  answerPing(): void {
    this.dispatchEvent(new MessageEvent("message", { data: '{"endOfTopic":false}' }));
  }

  close(): void {}
}

async function openConsumer(): Promise<Consumer> {
  const options = resolveOptions({ url: "ws://127.0.0.1" });
  const adapter = new WebSocketAdapter(options, context({ clock: fakeClock() }), {} as Admin);
  const original = WebSocket;
  Reflect.set(globalThis, "WebSocket", RecordingSocket);
  try {
    return await adapter.openConsumer(
      { ...options, topic: Topic.of("orders", options), receiverQueueSize: 1, arrived() {} },
      { signal: new AbortController().signal, lost: assert.fail },
    );
  } finally {
    Reflect.set(globalThis, "WebSocket", original);
  }
}

function consumerTest(
  title: string,
  work: (consumer: Consumer, socket: RecordingSocket) => Promise<void>,
): void {
  test(title, async () => {
    const consumer = await openConsumer();
    try {
      await work(consumer, RecordingSocket.latest);
    } finally {
      consumer.destroy();
    }
  });
}

const BURSTS = [
  { calls: "ack ack ack", onDeno: "ping ack ack ack ping" },
  { calls: "nack", onDeno: "ping nack ping" },
  { calls: "ack permit ack", onDeno: "ping ack permit ack ping" },
  { calls: "permit", onDeno: "permit" },
];

for (const { calls, onDeno } of BURSTS) {
  const expected = IS_DENO ? onDeno : calls;
  consumerTest(`each turn with '${calls}' sends '${expected}'`, async (consumer, { sent }) => {
    for (let turn = 0; turn < 2; turn++) {
      for (const call of calls.split(" ")) {
        if (call === "permit") consumer.permit(1);
        else if (call === "ack") consumer.acknowledge(MESSAGE);
        else consumer.negativeAcknowledge(MESSAGE);
        // Microtasks run between two handlers that end in the same turn.
        await Promise.resolve();
      }
      await nextTurn();
    }
    assert.equal(sent.join(" "), `${expected} ${expected}`);
  });
}

consumerTest("a round trip ends only with the answer to its own ping", async (consumer, socket) => {
  consumer.acknowledge(MESSAGE);
  await nextTurn();
  let hasEnded = false;
  void consumer.roundTrip().then(() => hasEnded = true);
  for (const _ping of socket.sent.filter((type) => type === "ping")) {
    assert.equal(hasEnded, false);
    socket.answerPing();
    await nextTurn();
  }
  assert.equal(hasEnded, true);
});

consumerTest("no ping follows the end of the consumer", async (consumer, { sent }) => {
  consumer.acknowledge(MESSAGE);
  consumer.destroy();
  await nextTurn();
  assert.equal(sent.at(-1), "ack");
});
