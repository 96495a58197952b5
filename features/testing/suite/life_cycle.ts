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
import { CONTEXT, type Fixture, simulateWork, within } from "./fixture.ts";
import type { SuiteTest } from "./test_function.ts";

/** Large enough that a transport with batch limits, such as Kafka, must split the publish. */
const LARGE_PUBLISH_COUNT = 1_200;
/** Long enough to publish that many messages to a slow server. */
const LARGE_PUBLISH_TIMEOUT_MS = 120_000;
/** The number of messages in the publish that a test interrupts. */
const INTERRUPTED_COUNT = 20;

/**
 * Builds messages whose `data.n` counts up from `first`. If the broker orders by key, they all get
 * the same key.
 */
function numberedMessages(
  fixture: Fixture,
  transport: Transport,
  count: number,
  first = 0,
): Outgoing[] {
  const keyOption = transport.capabilities.order === "key" ? { key: "one" } : {};
  return Array.from({ length: count }, (_, index) => {
    const parts = { id: crypto.randomUUID(), data: `{"n":${first + index}}` };
    return { body: bytes(envelope(fixture.queue, parts)), ...keyOption };
  });
}

/**
 * Interrupts a publish, and checks that its outcomes are accurate: every confirmed message arrives,
 * and no failed message does. An uncertain message may or may not arrive.
 */
async function checkInterruptedPublish(
  fixture: Fixture,
  interrupt: (transport: Transport, deadline: AbortController) => unknown,
): Promise<void> {
  const transport = await fixture.open();
  const deadline = new AbortController();
  const messages = numberedMessages(fixture, transport, INTERRUPTED_COUNT);
  // `publish` rejects only if nothing was sent, so a rejection means that every message failed.
  const publishing = transport.publish(fixture.queue, messages, { signal: deadline.signal })
    .catch((error: Error) => messages.map((): PublishOutcome => ({ status: "failed", error })));
  await simulateWork(0);
  await interrupt(transport, deadline);
  const statuses = (await within(publishing, "publish()")).map(({ status }) => status);
  if (transport.capabilities.order !== "none" && statuses.includes("failed")) {
    const fromFirstFailure = statuses.slice(statuses.indexOf("failed"));
    check(
      !fromFirstFailure.includes("confirmed"),
      "no message overtakes a failed one of its ordering unit",
    );
  }

  // Publish a final sentinel, so that the loop below reads the queue even if nothing was confirmed.
  const otherTransport = await fixture.open();
  await otherTransport.publish(
    fixture.queue,
    numberedMessages(fixture, otherTransport, 1, INTERRUPTED_COUNT),
  );
  const expected = new Set([...statuses.keys()].filter((n) => statuses[n] === "confirmed"));
  expected.add(INTERRUPTED_COUNT);
  const { subscription, take } = await fixture.read(fixture.queue, { transport: otherTransport });
  while (expected.size > 0) {
    const [delivery] = await take(1);
    const { n } = JSON.parse(text(delivery!.body)).data;
    check(statuses[n] !== "failed", "a message that has failed never arrives");
    expected.delete(n);
    await settleOne(subscription, delivery!, { kind: "ack" });
  }
}

export const lifeCycleTests: readonly SuiteTest[] = [
  {
    title: "a closed transport does not open again",
    async run(fixture) {
      const transport = await fixture.open();
      await transport.close();
      await rejects(transport.open(CONTEXT), "open() after close()");
    },
  },
  {
    title: "a close() during open() leaves the transport closed",
    async run(fixture) {
      const transport = fixture.transport();
      const opening = transport.open(CONTEXT).catch(() => {});
      await within(Promise.all([transport.close(), opening]), "open() and close()");
      await rejects(
        transport.publish(fixture.queue, numberedMessages(fixture, transport, 1)),
        "publish()",
      );
    },
  },
  {
    title: "a second close() waits for the first",
    async run(fixture) {
      const transport = await fixture.open();
      await fixture.read(fixture.queue, { transport });
      let hasFirstFinished = false;
      const firstClose = transport.close().then(() => hasFirstFinished = true);
      await within(transport.close(), "the second close()");
      // The first call may resolve a few microtasks after the second.
      await simulateWork(0);
      check(hasFirstFinished, "the first close() has ended when the second has");
      await firstClose;
    },
  },
  {
    title: "the signal of a second close() ends the first, and an unsettled message stays",
    async run(fixture) {
      const transport = await fixture.open({ leaseMs: fixture.features.leaseMs });
      await transport.publish(fixture.queue, numberedMessages(fixture, transport, 1));
      const { subscription, take } = await fixture.read(fixture.queue, { transport });
      await take(1);
      const pendingReceive = subscription.receive(1, 600_000).catch(() => []);
      const closes = [transport.close(), transport.close({ signal: AbortSignal.abort() })];
      await within(Promise.all([...closes, pendingReceive]), "both calls of close()");
      await fixture.takeOff(fixture.queue, 1);
    },
  },
  {
    title: "a call that is larger than the publish window is confirmed whole",
    async run(fixture) {
      const transport = await fixture.open();
      const messages = numberedMessages(fixture, transport, LARGE_PUBLISH_COUNT);
      const publishing = transport.publish(fixture.queue, messages);
      const outcomes = await within(publishing, "publish()", LARGE_PUBLISH_TIMEOUT_MS);
      equal(outcomes.filter(({ status }) => status !== "confirmed"), [], "what was not confirmed");
      if (transport.capabilities.order === "none") return;
      const [first] = await fixture.takeOff(fixture.queue, 1);
      equal(first!.body, messages[0]!.body, "the first message");
    },
  },
  {
    title: "a publish that is aborted midway has true outcomes",
    run: (fixture) => checkInterruptedPublish(fixture, (_, deadline) => deadline.abort()),
  },
  {
    title: "a publish that a close() interrupts has true outcomes",
    run: (fixture) => checkInterruptedPublish(fixture, (transport) => transport.close()),
  },
];
