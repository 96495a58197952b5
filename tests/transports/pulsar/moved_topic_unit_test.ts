/**
 * Tests when a WebSocket consumer is replaced because its topic may have moved to an unreachable
 * broker (`transports/pulsar/clients/stalls.ts`, `websocket.ts` and `http.ts`).
 *
 * An idle consumer runs a _check_ every 5 s, which reads the topic's statistics. The configured
 * broker may redirect that request to the topic's _owner_. `WebSocket` and `fetch` are replaced, so
 * that each test can choose the result of each check.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { type FakeClock, fakeClock } from "@bq/core/testing";
import type { Consumer } from "../../../transports/pulsar/client.ts";
import { Admin } from "../../../transports/pulsar/clients/admin_api.ts";
import { ExpiryWarnings } from "../../../transports/pulsar/clients/expiry_warnings.ts";
import { PING } from "../../../transports/pulsar/clients/frames.ts";
import { writeId } from "../../../transports/pulsar/clients/ids.ts";
import { WebSocketAdapter } from "../../../transports/pulsar/clients/websocket.ts";
import { Topic } from "../../../transports/pulsar/connecting/topics.ts";
import type { PulsarReceived } from "../../../transports/pulsar/message.ts";
import { resolveOptions } from "../../../transports/pulsar/options.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";

const CHECK_INTERVAL_MS = 5_000;
const OWNER = "https://owner.test:8443";

/** Answers every ping, and delivers a message when the test says so. */
class FakeSocket extends EventTarget {
  static latest: FakeSocket;
  readonly query: URLSearchParams;

  constructor(url: string) {
    super();
    FakeSocket.latest = this;
    this.query = new URL(url).searchParams;
    queueMicrotask(() => this.dispatchEvent(new Event("open")));
  }

  send(frame: string): void {
    if (frame === PING) queueMicrotask(() => this.#emit({ endOfTopic: false }));
  }

  deliver(): void {
    this.#emit({ messageId: writeId([1n, 1n]), payload: "" });
  }

  close(): void {}

  #emit(frame: object): void {
    this.dispatchEvent(new MessageEvent("message", { data: JSON.stringify(frame) }));
  }
}

/** Produces one broker's answer to a request for the statistics. */
type Answer = (signal: AbortSignal) => Promise<Response>;

/** Unlike a real `Response`, this needs no event-loop turn, which the fake clock would overtake. */
function respond(status: number, body: object = {}, headers: HeadersInit = {}): Promise<Response> {
  const text = (): Promise<string> => Promise.resolve(JSON.stringify(body));
  return Promise.resolve(
    { ok: status === 200, status, headers: new Headers(headers), text } as Response,
  );
}

const answers = (status: number): Answer => () => respond(status);
const redirectsTo = (location: string): Answer => () => respond(307, {}, { location });
const resets: Answer = () =>
  Promise.reject(new TypeError("fetch failed", { cause: new Error("connection reset") }));
const hangs: Answer = (signal) =>
  new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));

/** Lists the latest consumer, with the broker's counts of its sent messages and its permits. */
const reports = (sent: number, permits: number): Answer => () => {
  const consumerName = FakeSocket.latest.query.get("consumerName");
  const consumers = [{ consumerName, msgOutCounter: sent, availablePermits: permits }];
  return respond(200, { subscriptions: { babelqueue: { consumers } } });
};

/** One consumer, the two brokers that it can query, and what it has reported. */
class Scene {
  readonly clock: FakeClock = fakeClock();
  readonly arrivals: PulsarReceived[] = [];
  readonly losses: Error[] = [];
  readonly warnings: string[] = [];
  configuredBroker: Answer = reports(0, 1);
  owner: Answer = resets;
  consumer!: Consumer;

  async openConsumer(receiverQueueSize: number): Promise<void> {
    const options = resolveOptions({ url: "wss://broker.test" });
    const transportContext = context({
      clock: this.clock,
      emit: (event) => event.type === "warning" && this.warnings.push(event.message),
    });
    const { signal } = new AbortController();
    const expiryWarnings = new ExpiryWarnings(transportContext, options.subscription);
    const admin = new Admin(options, this.clock, signal, expiryWarnings);
    const topic = Topic.of("orders", options);
    const arrived = (received: PulsarReceived): void => void this.arrivals.push(received);
    const lost = (error: Error): void => {
      this.losses.push(error);
      this.consumer.destroy();
    };
    this.consumer = await new WebSocketAdapter(options, transportContext, admin)
      .openConsumer({ ...options, topic, receiverQueueSize, arrived }, { signal, lost });
    // There is a second permit, so that checks continue after one message has arrived.
    this.consumer.permit(2);
  }

  fetch(url: URL, signal: AbortSignal): Promise<Response> {
    if (url.origin === OWNER) return this.owner(signal);
    if (url.pathname.endsWith("/partitions")) return respond(200, { partitions: 0 });
    if (url.pathname.includes("/position/")) {
      return respond(200, {}, { "x-pulsar-null-value": "true", "x-pulsar-message-id": "1:1" });
    }
    return this.configuredBroker(signal);
  }

  moveTopic(): void {
    this.configuredBroker = redirectsTo(OWNER);
  }

  async runChecks(count: number): Promise<void> {
    await this.clock.advance(count * CHECK_INTERVAL_MS);
  }

  async assertReplacedAfterChecks(count: number): Promise<void> {
    await this.runChecks(count - 1);
    assert.deepEqual(this.losses, []);
    await this.runChecks(1);
    assert.equal(this.losses.length, 1);
  }
}

function consumerTest(
  title: string,
  work: (scene: Scene) => Promise<void>,
  receiverQueueSize: number = 0,
): void {
  test(title, async () => {
    const scene = new Scene();
    const originals = { WebSocket, fetch };
    Object.assign(globalThis, {
      WebSocket: FakeSocket,
      fetch: (url: URL, { signal }: RequestInit) => scene.fetch(url, signal!),
    });
    try {
      await scene.openConsumer(receiverQueueSize);
      await work(scene);
    } finally {
      scene.consumer?.destroy();
      Object.assign(globalThis, originals);
    }
  });
}

for (
  const { fault, owner, reason } of [
    { fault: "resets the connection", owner: resets, reason: `${OWNER} failed: connection reset` },
    {
      fault: "answers 503",
      owner: answers(503),
      reason: `${OWNER} failed: the broker answered 503`,
    },
    {
      fault: "redirects to an address without TLS",
      owner: redirectsTo("http://plain.test"),
      reason: "http://plain.test failed: that address does not use TLS",
    },
  ]
) {
  consumerTest(`the third check replaces the consumer if the owner ${fault}`, async (scene) => {
    scene.moveTopic();
    scene.owner = owner;
    await scene.assertReplacedAfterChecks(3);
    const { message } = scene.losses[0]!;
    assert.ok(message.includes(`redirect to ${reason}`), message);
  });
}

consumerTest("the third check replaces the consumer if the owner hangs", async (scene) => {
  scene.moveTopic();
  scene.owner = hangs;
  // Each check starts after 5 s, and times out after another 10 s.
  await scene.clock.advance(3 * 15_000 - 1);
  assert.equal(scene.losses.length, 0);
  await scene.clock.advance(1);
  assert.match(scene.losses[0]!.message, /redirect to \S+ failed: no response arrived/);
});

consumerTest(
  "the next consumer has a receiver queue if the owner is unreachable",
  async (scene) => {
    scene.moveTopic();
    await scene.assertReplacedAfterChecks(3);
    await scene.openConsumer(0);
    assert.equal(FakeSocket.latest.query.get("receiverQueueSize"), "1");
  },
);

consumerTest(
  "a consumer with a receiver queue only warns of an unreachable owner",
  async (scene) => {
    scene.moveTopic();
    await scene.runChecks(10);
    assert.deepEqual(scene.losses, []);
    assert.equal(scene.warnings.length, 1);
    assert.match(scene.warnings[0]!, /redirect to https:\/\/owner\.test:8443 failed/);
  },
  1,
);

for (
  const { fault, configuredBroker } of [
    { fault: "the admin API resets the connection", configuredBroker: resets },
    { fault: "the admin API answers 503", configuredBroker: answers(503) },
    { fault: "the admin API rejects the token", configuredBroker: answers(401) },
    { fault: "the owner rejects the token", configuredBroker: redirectsTo(OWNER) },
  ]
) {
  consumerTest(`the consumer stays, with one warning, if ${fault}`, async (scene) => {
    scene.configuredBroker = configuredBroker;
    scene.owner = answers(401);
    await scene.runChecks(10);
    assert.deepEqual(scene.losses, []);
    assert.equal(scene.warnings.length, 1);
  });
}

consumerTest("the consumer stays, with one warning, if the owner answers 429", async (scene) => {
  scene.moveTopic();
  scene.owner = answers(429);
  await scene.runChecks(10);
  assert.deepEqual(scene.losses, []);
  assert.equal(scene.warnings.length, 1);
  assert.match(scene.warnings[0]!, /answered 429/);
});

consumerTest("only the last failed check decides whether a redirect is to blame", async (scene) => {
  scene.moveTopic();
  await scene.runChecks(2);
  scene.configuredBroker = answers(503);
  await scene.runChecks(3);
  scene.moveTopic();
  await scene.assertReplacedAfterChecks(1);
});

consumerTest("a successful check restarts the count of failed checks", async (scene) => {
  scene.moveTopic();
  await scene.runChecks(2);
  scene.owner = reports(0, 1);
  await scene.runChecks(1);
  scene.owner = resets;
  await scene.assertReplacedAfterChecks(3);
});

consumerTest("an arrival restarts the count of failed checks", async (scene) => {
  scene.moveTopic();
  await scene.runChecks(2);
  FakeSocket.latest.deliver();
  scene.consumer.acknowledge(scene.arrivals[0]!);
  // The interval with the arrival ends without a check.
  await scene.runChecks(1);
  await scene.assertReplacedAfterChecks(3);
});

consumerTest("the consumer stays if a message arrives during the third check", async (scene) => {
  scene.moveTopic();
  await scene.runChecks(2);
  scene.owner = hangs;
  await scene.runChecks(1);
  FakeSocket.latest.deliver();
  scene.consumer.acknowledge(scene.arrivals[0]!);
  // The check times out after 10 s.
  await scene.clock.advance(10_000);
  assert.deepEqual(scene.losses, []);
});

consumerTest("a check counts as failed if only its second reading fails", async (scene) => {
  // A reading without permits suggests a stall, so the check reads again after 250 ms.
  let readings = 0;
  scene.configuredBroker = (signal) =>
    (readings++ % 2 === 0 ? reports(0, 0) : redirectsTo(OWNER))(signal);
  await scene.clock.advance(3 * (CHECK_INTERVAL_MS + 250));
  assert.deepEqual({ readings, losses: scene.losses.length }, { readings: 6, losses: 1 });
});

for (const settle of ["acknowledge", "negativeAcknowledge"] as const) {
  consumerTest(`a consumer with a message is replaced only after ${settle}()`, async (scene) => {
    FakeSocket.latest.deliver();
    scene.moveTopic();
    await scene.runChecks(10);
    scene.consumer[settle](scene.arrivals[0]!);
    await scene.assertReplacedAfterChecks(1);
  });
}

consumerTest("the consumer stays until its last acknowledgement is flushed", async (scene) => {
  FakeSocket.latest.deliver();
  scene.moveTopic();
  await scene.clock.advance(10 * CHECK_INTERVAL_MS - 1);
  scene.consumer.acknowledge(scene.arrivals[0]!);
  await scene.clock.advance(1);
  await scene.assertReplacedAfterChecks(1);
});

consumerTest("a null value from the admin API counts as an unsettled message", async (scene) => {
  // The broker has sent one message, which never arrives through the socket. The check fetches it
  // after a second reading, 250 ms later.
  scene.configuredBroker = reports(1, 1);
  await scene.clock.advance(CHECK_INTERVAL_MS + 250);
  assert.equal(scene.arrivals.length, 1);

  scene.moveTopic();
  await scene.runChecks(10);
  scene.consumer.acknowledge(scene.arrivals[0]!);
  await scene.assertReplacedAfterChecks(1);
});
