/**
 * Tests that a tool never requeues a message on a quorum queue whose delivery limit is known to be
 * 0, because the broker would delete it (`thresholdsForTool` in
 * `transports/rabbitmq/receiving/delivery_limit.ts`), and that it reports the loss if the limit is
 * unknown (`receiving/snapshot_requeues.ts`).
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import type { BabelQueue } from "@bq/core";
import { planDrop, search } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import type { RabbitmqOptions } from "@bq/rabbitmq";
import { runWithPipes } from "../../../cli/incident_scenario.ts";
import { idsOn } from "../../../features/operations/records.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { assertFaults } from "../../findings.ts";
import { type Fixture, withFixture } from "../fixture.ts";
import { assertLeftFresh, idsUpTo, operatorOf, publish, QUORUM } from "./browsing.ts";

const IDS = idsUpTo(20);
const NO_REDELIVERY = { ...QUORUM, "x-delivery-limit": 0 };
const SOURCES = ["the option 'arguments'", "a reported argument", "a reported policy"] as const;

/** Operations that requeue some of the messages. Each returns how many others it has moved. */
const REQUEUING_OPERATIONS: Record<string, (bq: BabelQueue, queue: string) => Promise<number>> = {
  "a search for five dead letters": async (bq, queue) => {
    await Array.fromAsync(search(bq, queue, { max: 5, receive: true }));
    return 0;
  },
  "a redrive that is aborted in a batch": async (bq, queue) => {
    const stop = new AbortController();
    const select = (): boolean => {
      stop.abort();
      return false;
    };
    await redrive(bq, queue, { select, signal: stop.signal });
    return 0;
  },
  "a drop that skips some dead letters": async (bq, queue) => {
    const plan = await planDrop(bq, queue, { where: "id:m13", receive: true });
    return (await plan.apply()).done;
  },
};

for (const version of [4, 3] as const) {
  const conf = ["collect_statistics_interval = 500"];
  const ignore = await absentRabbitmq({ version });
  const broker = brokerOfFile(ignore, () => startRabbitmq({ version, management: true, conf }));
  const it = (title: string, run: (fixture: Fixture) => Promise<void>): void =>
    test(`rabbitmq ${version}: ${title}`, () => withFixture(broker(), run), { ignore });

  const waitForApiToShow = (queue: string, text: string): Promise<void> =>
    eventually(async () => {
      const response = await fetch(`${broker().managementUrl}/api/queues/%2F/${queue}`, {
        headers: { authorization: `Basic ${btoa("guest:guest")}`, connection: "close" },
      });
      const description = await response.text();
      assert.ok(description.includes(text), description);
    });

  /** Fills a dead-letter queue, and creates a client that learns its limit from `source`. */
  const setUp = async (fixture: Fixture, source: typeof SOURCES[number]) => {
    const { admin } = fixture;
    const queue = `${fixture.queue}.dlq`;
    const isPolicy = source === "a reported policy";
    if (isPolicy) await broker().ctl("set_policy", queue, `^${queue}$`, '{"delivery-limit":0}');
    await admin.declare(queue, isPolicy ? QUORUM : NO_REDELIVERY);
    await publish({ admin, queue }, IDS);
    await waitForApiToShow(queue, 'delivery-limit":0');
    const options = source === "the option 'arguments'"
      ? { arguments: NO_REDELIVERY }
      : { managementUrl: broker().managementUrl };
    return { admin, queue, bq: operatorOf(fixture, options).bq };
  };

  for (const source of SOURCES) {
    it(`a search for five dead letters deletes none if ${source} sets the limit`, async (fixture) => {
      const { admin, queue, bq } = await setUp(fixture, source);
      const shown = await Array.fromAsync(search(bq, queue, { max: 5, receive: true }));
      assert.deepEqual(shown.map(({ id }) => id), IDS.slice(0, 5));
      await assertLeftFresh({ admin, queue }, IDS);
    });

    it(`a redrive that is aborted in a batch deletes none if ${source} sets the limit`, async (fixture) => {
      const { admin, queue, bq } = await setUp(fixture, source);
      const stop = new AbortController();
      const select = (): boolean => {
        stop.abort();
        return false;
      };
      await redrive(bq, queue, { select, signal: stop.signal });
      assert.ok(stop.signal.aborted, "'select' was not called");
      await assertLeftFresh({ admin, queue }, IDS);
    });
  }

  /** Fills a dead-letter queue, and creates a client that does not know the queue's arguments. */
  const setUpUninformed = async (
    fixture: Fixture,
    queueArguments: Record<string, unknown>,
    { ids = IDS, urgentCount = 0 } = {},
  ) => {
    const { admin } = fixture;
    const queue = `${fixture.queue}.dlq`;
    await admin.declare(queue, queueArguments);
    await publish({ admin, queue }, ids, urgentCount);
    return { admin, queue, ...operatorOf(fixture) };
  };

  for (const [name, operation] of Object.entries(REQUEUING_OPERATIONS)) {
    it(`${name} reports how many messages an unknown limit has deleted`, async (fixture) => {
      const { admin, queue, bq, warnings } = await setUpUninformed(fixture, NO_REDELIVERY);
      const movedCount = await operation(bq, queue);
      const lostCount = IDS.length - movedCount - await admin.count(queue);
      assert.ok(lostCount > 0, "the broker deleted nothing");
      assertFaults(warnings, new RegExp(`^${lostCount} messages? .* did not reappear`));
    });

    for (const [type, queueArguments] of Object.entries({ classic: {}, quorum: QUORUM })) {
      it(`${name} reports no loss on an ordinary ${type} queue`, async (fixture) => {
        const { admin, queue, bq, warnings } = await setUpUninformed(fixture, queueArguments);
        const movedCount = await operation(bq, queue);
        await eventually(async () => {
          assert.equal(await admin.count(queue), IDS.length - movedCount);
        });
        assert.deepEqual(warnings, []);
      });
    }
  }

  it("a redrive does not mistake its copies of urgent messages for those that were deleted", async (fixture) => {
    const ids = idsUpTo(120);
    const { admin, queue, bq, warnings } = await setUpUninformed(fixture, NO_REDELIVERY, {
      ids,
      urgentCount: 100,
    });
    const stop = new AbortController();
    let selectCount = 0;
    const select = (): boolean => {
      if (++selectCount === 110) stop.abort();
      return false;
    };
    await redrive(bq, queue, { select, signal: stop.signal });
    const lostCount = ids.length - await admin.count(queue);
    assertFaults(warnings, new RegExp(`^${lostCount} messages .* did not reappear`));
  });

  it("a dry run of bq that has lost messages does not claim that nothing was changed", async (fixture) => {
    const { queue } = await setUpUninformed(fixture, NO_REDELIVERY);
    const { stderr } = await runWithPipes(
      ["dlq", "redrive", queue, "--max", "5", "--dry-run", "--receive"],
      { cwd: ".", env: { BQ_URL: broker().url } },
    );
    assert.match(stderr, /5 messages that were put back[^]*Read the warning above/);
    assert.doesNotMatch(stderr, /nothing was changed/i);
  });

  it("a redrive reports no loss if a consumer receives the messages that it puts back", async (fixture) => {
    const { admin, queue, bq, warnings } = await setUpUninformed(fixture, QUORUM);
    const channel = await admin.channel();
    const stop = new AbortController();
    const received: unknown[] = [];
    let consuming: Promise<unknown> | undefined;
    const select = async (): Promise<boolean> => {
      // `select` runs concurrently for the whole batch, but one consumer is enough.
      consuming ??= channel.consume(queue, (message) => received.push(message));
      await consuming;
      stop.abort();
      return false;
    };
    await redrive(bq, queue, { select, signal: stop.signal });
    await eventually(() => assert.equal(received.length, IDS.length));
    assert.deepEqual(warnings, []);
  });

  /** Redrives from a classic queue, whose length limit drops half of the requeued messages. */
  const requeueOverLengthLimit = async (fixture: Fixture, options: RabbitmqOptions) => {
    const { admin } = fixture;
    const queue = `${fixture.queue}.dlq`;
    await admin.declare(queue, {});
    await publish({ admin, queue }, IDS);
    const { bq, warnings } = operatorOf(fixture, options);
    const stop = new AbortController();
    let limiting: Promise<unknown> | undefined;
    const select = async (): Promise<boolean> => {
      limiting ??= broker().ctl("set_policy", queue, `^${queue}$`, '{"max-length":10}')
        .then(() => waitForApiToShow(queue, 'max-length":10'));
      await limiting;
      stop.abort();
      return false;
    };
    await redrive(bq, queue, { select, signal: stop.signal });
    assert.equal(await admin.count(queue), 10);
    return warnings;
  };

  it("a length limit causes no warning if the management API has described the queue", async (fixture) => {
    const { managementUrl } = broker();
    assert.deepEqual(await requeueOverLengthLimit(fixture, { managementUrl }), []);
  });

  it("a length limit is named in the warning if the management API denies access", async (fixture) => {
    const managementUrl = broker().managementUrl.replace("//", "//guest:wrong@");
    assertFaults(
      await requeueOverLengthLimit(fixture, { managementUrl }),
      /the delivery limit of .* is unknown/,
      /^10 messages .* did not reappear.* its length limit has dropped messages/,
    );
  });

  it("browsing warns once and continues if the management API denies access", async (fixture) => {
    const { admin, queue } = fixture;
    await admin.declare(queue, QUORUM);
    await publish(fixture, IDS);
    await waitForApiToShow(queue, queue);
    const managementUrl = broker().managementUrl.replace("//", "//guest:wrong@");
    const { bq, warnings } = operatorOf(fixture, { managementUrl });

    assert.deepEqual(await idsOn(bq, queue), IDS);
    assert.deepEqual(await idsOn(bq, queue), IDS);
    assertFaults(warnings, /the delivery limit of .* is unknown: .* denied access/);
  });
}
