/**
 * Transport suite tests for closing a transport, and for publishes that are very large or
 * interrupted. A transport that is built on `defineTransport` inherits the rules for closing.
 *
 * @module
 */

import type { Outgoing, PublishOutcome, Transport } from "../../../transports/kit/transport.ts";
import { settleOne } from "../settle_one.ts";
import { check, equal, rejects } from "./assert.ts";
import { bytes, envelope, text } from "./bodies.ts";
import { type Fixture, simulateWork, TRANSPORT_CONTEXT, withTimeout } from "./fixture.ts";
import type { SuiteTest } from "./test_function.ts";

/** Large enough that a transport with batch limits, such as Kafka, must split the publish. */
const LARGE_PUBLISH_SIZE = 1_200;
/** Long enough to publish that many messages to a slow server. */
const LARGE_PUBLISH_TIMEOUT_MS = 120_000;
const INTERRUPTED_PUBLISH_SIZE = 20;

/**
 * Builds messages whose `data.n` counts up from `firstNumber`. If the broker orders by key, they
 * all get the same key, so that they keep their order.
 */
function buildMessages(
  fixture: Fixture,
  transport: Transport,
  count: number,
  firstNumber = 0,
): Outgoing[] {
  const keyOption = transport.capabilities.order === "key" ? { key: "one" } : {};
  return Array.from({ length: count }, (_, index) => {
    const parts = { id: crypto.randomUUID(), data: `{"n":${firstNumber + index}}` };
    return { body: bytes(envelope(fixture.queue, parts)), ...keyOption };
  });
}

/**
 * Interrupts a publish, and checks that its outcomes are accurate: every confirmed message arrives,
 * and no failed message does. An uncertain message may or may not arrive.
 */
async function checkInterruptedPublish(
  fixture: Fixture,
  interrupt: (transport: Transport, aborter: AbortController) => unknown,
): Promise<void> {
  const transport = await fixture.openTransport();
  const aborter = new AbortController();
  const messages = buildMessages(fixture, transport, INTERRUPTED_PUBLISH_SIZE);
  // `publish` rejects only if nothing was sent, so a rejection means that every message failed.
  const pendingOutcomes = transport.publish(fixture.queue, messages, { signal: aborter.signal })
    .catch((error: Error) => messages.map((): PublishOutcome => ({ status: "failed", error })));
  // Yield for one event-loop turn, so that the publish has started when it is interrupted.
  await simulateWork(0);
  await interrupt(transport, aborter);
  const statuses = (await withTimeout(pendingOutcomes, "publish()")).map(({ status }) => status);
  if (transport.capabilities.order !== "none" && statuses.includes("failed")) {
    const statusesFromFirstFailure = statuses.slice(statuses.indexOf("failed"));
    check(
      !statusesFromFirstFailure.includes("confirmed"),
      "once a message in an ordered publish() fails, no later message is confirmed",
    );
  }

  // Publish a final sentinel, so that the loop below reads the queue even if nothing was confirmed.
  const otherTransport = await fixture.openTransport();
  await otherTransport.publish(
    fixture.queue,
    buildMessages(fixture, otherTransport, 1, INTERRUPTED_PUBLISH_SIZE),
  );
  const awaitedNumbers = new Set([...statuses.keys()].filter((n) => statuses[n] === "confirmed"));
  awaitedNumbers.add(INTERRUPTED_PUBLISH_SIZE);
  const { subscription, take } = await fixture.subscribe(fixture.queue, {
    transport: otherTransport,
  });
  while (awaitedNumbers.size > 0) {
    const [delivery] = await take(1);
    const { n } = JSON.parse(text(delivery!.body)).data;
    check(
      statuses[n] !== "failed",
      "a message that publish() reported as 'failed' is never delivered",
    );
    awaitedNumbers.delete(n);
    await settleOne(subscription, delivery!, { kind: "ack" });
  }
}

export const lifeCycleTests: readonly SuiteTest[] = [
  {
    title: "a closed transport does not open again",
    async run(fixture) {
      const transport = await fixture.openTransport();
      await transport.close();
      await rejects(transport.open(TRANSPORT_CONTEXT), "open() after close()");
    },
  },
  {
    title: "a close() during open() leaves the transport closed",
    async run(fixture) {
      const transport = fixture.transport();
      const pendingOpen = transport.open(TRANSPORT_CONTEXT).catch(() => {});
      await withTimeout(
        Promise.all([transport.close(), pendingOpen]),
        "each of the concurrent open() and close() calls",
      );
      await rejects(
        transport.publish(fixture.queue, buildMessages(fixture, transport, 1)),
        "publish() on a closed transport",
      );
    },
  },
  {
    title: "a second close() waits for the first",
    async run(fixture) {
      const transport = await fixture.openTransport();
      await fixture.subscribe(fixture.queue, { transport });
      let hasFirstFinished = false;
      const firstClose = transport.close().then(() => hasFirstFinished = true);
      await withTimeout(transport.close(), "the second close()");
      // The first call may resolve a few microtasks after the second.
      await simulateWork(0);
      check(hasFirstFinished, "the second close() waits for the first close() to finish");
      await firstClose;
    },
  },
  {
    title: "the signal of a second close() ends the first, and an unsettled message stays",
    async run(fixture) {
      const transport = await fixture.openTransport({ leaseMs: fixture.features.leaseMs });
      await transport.publish(fixture.queue, buildMessages(fixture, transport, 1));
      const { subscription, take } = await fixture.subscribe(fixture.queue, { transport });
      await take(1);
      const pendingReceive = subscription.receive(1, 600_000).catch(() => []);
      const pendingCloses = [transport.close(), transport.close({ signal: AbortSignal.abort() })];
      await withTimeout(
        Promise.all([...pendingCloses, pendingReceive]),
        "every pending close() and receive() call",
      );
      await fixture.receiveAndAck(fixture.queue, 1);
    },
  },
  {
    title: "a call that is larger than the publish window is confirmed whole",
    async run(fixture) {
      const transport = await fixture.openTransport();
      const messages = buildMessages(fixture, transport, LARGE_PUBLISH_SIZE);
      const pendingOutcomes = transport.publish(fixture.queue, messages);
      const outcomes = await withTimeout(pendingOutcomes, "publish()", LARGE_PUBLISH_TIMEOUT_MS);
      equal(
        outcomes.filter(({ status }) => status !== "confirmed"),
        [],
        "the unconfirmed publish() outcomes",
      );
      if (transport.capabilities.order === "none") return;
      const [firstDelivery] = await fixture.receiveAndAck(fixture.queue, 1);
      equal(firstDelivery!.body, messages[0]!.body, "the first delivery's body");
    },
  },
  {
    title: "a publish that is aborted midway has true outcomes",
    run: (fixture) => checkInterruptedPublish(fixture, (_, aborter) => aborter.abort()),
  },
  {
    title: "a publish that a close() interrupts has true outcomes",
    run: (fixture) => checkInterruptedPublish(fixture, (transport) => transport.close()),
  },
];
