/**
 * Tests the pings that a WebSocket consumer sends (`transports/pulsar/clients/nagle.ts` and
 * `websocket.ts`).
 *
 * A _burst_ is the acknowledgements of one event-loop turn. Deno cannot turn off Nagle's algorithm,
 * so there the consumer sends a ping before and after each burst. Bun and Node add no such pings.
 * Nor does Deno while the service owes more messages than the consumer holds.
 * On every platform, `roundTrip()` and `close()` wait for the answer to their own ping.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { type FakeClock, fakeClock } from "@bq/core/testing";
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
  isClosed = false;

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

  sendMessage(): void {
    const data = JSON.stringify({ messageId: MESSAGE.id, payload: "", properties: {} });
    this.dispatchEvent(new MessageEvent("message", { data }));
  }

  close(): void {
    this.isClosed = true;
  }
}

async function openConsumer(clock: FakeClock): Promise<Consumer> {
  const options = resolveOptions({ url: "ws://127.0.0.1" });
  const adapter = new WebSocketAdapter(options, context({ clock }), {} as Admin);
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
  work: (consumer: Consumer, socket: RecordingSocket, clock: FakeClock) => Promise<void>,
): void {
  test(title, async () => {
    const clock = fakeClock();
    const consumer = await openConsumer(clock);
    try {
      await work(consumer, RecordingSocket.latest, clock);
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
  consumerTest(
    `each event-loop turn that calls '${calls}' sends '${expected}'`,
    async (consumer, socket) => {
      for (let turn = 0; turn < 2; turn++) {
        for (const call of calls.split(" ")) {
          if (call !== "permit") socket.sendMessage();
          if (call === "permit") consumer.permit(1);
          else if (call === "ack") consumer.acknowledge(MESSAGE);
          else consumer.negativeAcknowledge(MESSAGE);
          // Microtasks run between two handlers that finish in the same turn.
          await Promise.resolve();
        }
        await nextTurn();
      }
      assert.equal(socket.sent.join(" "), `${expected} ${expected}`);
    },
  );
}

// Two messages arrive and one is acknowledged, so the consumer holds one.
const SERVICES = [
  { what: "owes two messages", permits: 4, hasAnswered: true, onDeno: "ack" },
  { what: "owes one message", permits: 3, hasAnswered: true, onDeno: "ping ack ping" },
  {
    what: "may not have read the permits",
    permits: 4,
    hasAnswered: false,
    onDeno: "ping ack ping",
  },
];

for (const { what, permits, hasAnswered, onDeno } of SERVICES) {
  const expected = IS_DENO ? onDeno : "ack";
  consumerTest(
    `a consumer that holds one message sends '${expected}' if the service ${what}`,
    async (consumer, socket) => {
      consumer.permit(permits);
      void consumer.roundTrip();
      // The ping's answer does not show that the service has read these later permits.
      consumer.permit(10);
      if (hasAnswered) socket.answerPing();
      socket.sendMessage();
      socket.sendMessage();
      socket.sent.length = 0;

      consumer.acknowledge(MESSAGE);
      await nextTurn();
      assert.equal(socket.sent.join(" "), expected);
    },
  );
}

consumerTest(
  "roundTrip() resolves only when its own ping is answered",
  async (consumer, socket) => {
    socket.sendMessage();
    consumer.acknowledge(MESSAGE);
    await nextTurn();
    let hasResolved = false;
    void consumer.roundTrip().then(() => hasResolved = true);

    // On Deno, the burst's two pings precede the ping of `roundTrip()`.
    const pingCount = socket.sent.filter((type) => type === "ping").length;
    for (let answered = 0; answered < pingCount; answered++) {
      assert.equal(hasResolved, false, `resolved after ${answered} of ${pingCount} answers`);
      socket.answerPing();
      await nextTurn();
    }
    assert.equal(hasResolved, true);
  },
);

consumerTest("a consumer sends no ping after destroy()", async (consumer, socket) => {
  socket.sendMessage();
  consumer.acknowledge(MESSAGE);
  consumer.destroy();
  await nextTurn();
  assert.equal(socket.sent.at(-1), "ack");
});

consumerTest(
  "close() keeps the socket open until a paused WebSocket service has had time to flush",
  async (consumer, socket, clock) => {
    const countPings = () => socket.sent.filter((type) => type === "ping").length;
    socket.sendMessage();
    consumer.acknowledge(MESSAGE);
    void consumer.close();
    await nextTurn();

    // The service flushes acknowledgements every 100 ms, and `close()` pings once that is due.
    // So at 99 ms, only the burst's pings can be answered.
    await clock.advance(99);
    for (let n = 0; n < countPings(); n++) socket.answerPing();

    // The service pauses just before it would flush the acknowledgement.
    await clock.advance(400);
    socket.answerPing();

    // After the answer to its ping, `close()` allows 150 ms for the flush.
    await clock.advance(149);
    assert.equal(socket.isClosed, false);
    await clock.advance(1);
    assert.equal(socket.isClosed, true);
    // One ping is from `close()`, and Deno adds two for the burst.
    assert.equal(countPings(), IS_DENO ? 3 : 1);
  },
);
