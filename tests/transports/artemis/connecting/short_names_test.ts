/**
 * Tests that no retry, timer or dead letter is lost if a client uses a queue's short name
 * (`transports/artemis/connecting/short_names.ts` and `receiving/copy_targets.ts`).
 *
 * A queue `invoices` on the address `shop.invoices` has the _full name_ `shop.invoices::invoices`
 * and the _short name_ `invoices`. A client can receive from the short name. But Artemis discards
 * messages sent to it, unless a _divert_ (a forwarding rule) leads to the queue's address.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import { memoryCompanion } from "@bq/core/companion";
import { planRedrive, planSendTimers } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { faultsOf } from "../../findings.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

/** Creates a queue on the address `shop.<name>`, sends it the bodies, and returns its full name. */
async function createQueueOnOtherAddress(
  { peer }: Fixture,
  name: string,
  bodies: string[] = [],
): Promise<string> {
  const address = `shop.${name}`;
  const settings = { name, address, "routing-type": "ANYCAST" };
  await peer.manage("broker", "createQueue", JSON.stringify(settings));
  for (const body of bodies) await peer.send(address, { body });
  return `${address}::${name}`;
}

/** Returns a predicate for an error that advises using `fullName`. */
function advisesFullName(fullName: string): (error: Error) => boolean {
  return ({ message }) => message.includes(`use the queue's full name, '${fullName}'`);
}

brokerTest(
  "a worker on a short name receives its delayed retries, and warns once",
  async (fixture) => {
    const fullName = await createQueueOnOtherAddress(fixture, fixture.queue, [
      SAMPLE_BODY,
      SAMPLE_BODY,
      SAMPLE_BODY,
    ]);
    const { bq, seen } = fixture.client({ deadLetter: true, retry: { baseMs: 20 } });
    bq.handle(SAMPLE_URN, (_, { attempt }) => {
      if (attempt === 1) throw new Error("busy");
    });
    void bq.run({ concurrency: 3 });
    await eventually(() => assert.equal(seen.of("handled").length, 3));
    assert.deepEqual(
      seen.of("warning").map(({ code, message }) => ({
        code,
        mentionsFullName: message.includes(fullName),
      })),
      [{ code: "transport", mentionsFullName: true }],
    );
  },
);

brokerTest(
  "a retry stored in the companion reaches the queue, even if another client sends it",
  async (fixture) => {
    const fullName = await createQueueOnOtherAddress(fixture, fixture.queue, [SAMPLE_BODY]);
    const options = { companion: memoryCompanion(), retry: { baseMs: 3_600_000 } };
    const { bq } = fixture.client(options, artemis(fixture.url, { scheduler: false }));
    bq.handle(SAMPLE_URN, () => Promise.reject(new Error("busy")));
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const { bq: tool } = fixture.client(options);
    const plan = await planSendTimers(tool, fixture.queue);
    assert.equal((await plan.apply()).done, 1);
    assert.equal((await tool.size(fullName)).ready, 1);
  },
);

brokerTest(
  "a publish through the companion rejects a short name, and accepts the full name",
  async (fixture) => {
    const fullName = await createQueueOnOtherAddress(fixture, fixture.queue);
    const transport = artemis(fixture.url, { scheduler: false });
    const { bq } = fixture.client({ companion: memoryCompanion() }, transport);
    await Promise.all(
      [{ delayMs: 60_000 }, { cancelable: true }].map((options) =>
        assert.rejects(bq.publish(SAMPLE_URN, {}, options), advisesFullName(fullName))
      ),
    );
    await bq.publish(SAMPLE_URN, {}, { queue: fullName, delayMs: 60_000 });
    assert.equal((await bq.size(fullName)).timers, 1);
  },
);

brokerTest(
  "cancel() removes a publish that still waits for the check of its name",
  async (fixture) => {
    const { bq } = fixture.client({ companion: memoryCompanion() });
    // The first publish connects, and loads the companion.
    await bq.publish(SAMPLE_URN, {}, { queue: fixture.dead, cancelable: true });
    const [, wasCancelled] = await Promise.all([
      bq.publish(SAMPLE_URN, {}, { messageId: "a", cancelable: true }),
      bq.cancel("a"),
    ]);
    assert.equal(wasCancelled, true);
  },
);

brokerTest(
  "redrive() rejects a short name as toQueue, and accepts the full name",
  async (fixture) => {
    const fullName = await createQueueOnOtherAddress(fixture, fixture.queue);
    await fixture.peer.send(fixture.dead, { body: SAMPLE_BODY });
    const { bq } = fixture.client();
    await assert.rejects(
      redrive(bq, fixture.dead, { toQueue: fixture.queue }),
      advisesFullName(fullName),
    );
    await redrive(bq, fixture.dead, { toQueue: fullName });
    assert.equal((await bq.size(fullName)).ready, 1);
  },
);

brokerTest("redrive() from a short name keeps the dead letters that it skips", async (fixture) => {
  const fullName = await createQueueOnOtherAddress(fixture, fixture.dead, [
    SAMPLE_BODY,
    SAMPLE_BODY,
  ]);
  const { bq } = fixture.client();
  assert.equal((await redrive(bq, fixture.dead, { select: () => false })).skipped, 2);
  await eventually(async () =>
    assert.deepEqual(await bq.size(fullName), { ready: 2, delayed: 0, inFlight: 0 })
  );
});

brokerTest("a worker keeps a message whose dead-letter queue has a short name", async (fixture) => {
  const fullName = await createQueueOnOtherAddress(fixture, fixture.dead);
  const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1 });
  await bq.handle(SAMPLE_URN, () => Promise.reject(new Error("down"))).publish(SAMPLE_URN, {});
  const running = bq.run();
  await eventually(() =>
    seen.of("writeFailed").some(({ error }) => advisesFullName(fullName)(error))
  );
  await bq.close();
  await running;
  const { bq: tool } = fixture.client();
  await eventually(async () => assert.equal((await tool.size()).ready, 1));
});

brokerTest(
  "planRedrive() does not suggest the short name if it targets the queue's address",
  async (fixture) => {
    await createQueueOnOtherAddress(fixture, fixture.queue);
    const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1 });
    bq.handle(SAMPLE_URN, () => Promise.reject(new Error("down")));
    await bq.publish(SAMPLE_URN, {}, { queue: `shop.${fixture.queue}` });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    assert.equal(seen.of("deadLettered").length, 1);
    const { warnings } = await planRedrive(bq, fixture.dead);
    assert.deepEqual(warnings.filter((warning) => warning.includes("as the target")), []);
  },
);

brokerTest(
  "a short name with a divert accepts retries, dead letters and redrives",
  async (fixture) => {
    const { peer, queue, dead } = fixture;
    const fullName = await createQueueOnOtherAddress(fixture, queue, [SAMPLE_BODY]);
    await createQueueOnOtherAddress(fixture, dead);
    for (const from of [queue, dead]) {
      const name = `divert.${from}`;
      await peer.manage("broker", "createAddress", from, "ANYCAST");
      await peer.manage("broker", "createDivert", name, name, from, `shop.${from}`, true, "", "");
    }
    const worker = fixture.client({ deadLetter: true, maxAttempts: 2, retry: { baseMs: 20 } });
    void worker.bq.handle(SAMPLE_URN, () => Promise.reject(new Error("down"))).run();
    await eventually(() => worker.seen.of("deadLettered").length === 1);
    await worker.bq.close();
    assert.deepEqual(worker.seen.of("warning"), []);

    const { bq } = fixture.client();
    await redrive(bq, dead, { toQueue: queue });
    assert.equal((await bq.size(fullName)).ready, 1);
    assert.deepEqual(await faultsOf(await fixture.transport(), queue), []);
  },
);

brokerTest(
  "the doctor reports a fault for the short name, and none for the full name",
  async (fixture) => {
    const fullName = await createQueueOnOtherAddress(fixture, fixture.queue);
    const transport = await fixture.transport();
    const faults = await faultsOf(transport, fixture.queue);
    assert.ok(
      faults.join("\n").includes(`use the queue's full name, '${fullName}'`),
      faults.join("\n"),
    );
    assert.deepEqual(await faultsOf(transport, fullName), []);
  },
);

brokerTest("a publish to a short name is refused with the full name", async (fixture) => {
  const { bq } = fixture.client();
  const fullName = await createQueueOnOtherAddress(fixture, fixture.queue);
  await assert.rejects(bq.publish(SAMPLE_URN, {}), advisesFullName(fullName));

  await bq.publish(SAMPLE_URN, {}, { queue: fullName });
  assert.equal((await bq.size(fullName)).ready, 1);
});

brokerTest(
  "a publish to a short name arrives if the queue's address is a matching wildcard",
  async (fixture) => {
    const { peer, queue: name } = fixture;
    const settings = { name, address: `${name}.#`, "routing-type": "ANYCAST" };
    await peer.manage("broker", "createQueue", JSON.stringify(settings));
    await fixture.client().bq.publish(SAMPLE_URN, {});
    assert.equal(await peer.manage(`queue.${name}`, "countMessages"), "[1]");
  },
);

brokerTest(
  "a first publish to a multicast address is refused with a subscriber's full name",
  async (fixture) => {
    const { peer, queue: address } = fixture;
    const settings = { name: `billing.${address}`, address, "routing-type": "MULTICAST" };
    await peer.manage("broker", "createQueue", JSON.stringify(settings));
    await assert.rejects(
      fixture.client().bq.publish(SAMPLE_URN, {}),
      ({ message }: Error) => message.includes(`'${address}::billing.${address}'`),
    );
  },
);
