/**
 * The transport on AMQP 1.0 brokers that are not Artemis: all that works there, and what differs.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import type { Settlement } from "@bq/core/transport";
import { settleOne, testTransport } from "@bq/core/testing";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import {
  absentActivemq,
  absentQpid,
  brokerOfFile,
  startActivemq,
  startQpid,
} from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { testDecisionTable } from "../decision_table.ts";
import { artemisHarness, FEATURES } from "../harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const NO_SIZE = "only Artemis counts its queues";

/** Each broker with what docs/brokers/artemis.md says of it. */
const OTHERS = [
  {
    name: "activemq",
    absent: absentActivemq,
    start: startActivemq,
    /** True when the suite delays by the broker. */
    scheduler: true,
    /** True when it says that it can delay. */
    offersDelays: true,
    /** True when every queue can delay a message until its time. */
    delaysAnywhere: true,
    /** A queue that can. */
    delaying: freshQueue,
    keepsCount: false,
    /** Deliveries of a message that was unsettled when its link closed. */
    countOfLeft: 0,
    /** Deliveries of a rejected message; undefined where the broker removes it from its queue. */
    countOfRejected: undefined,
    /** True when what was returned waits for the link that returned it, as long as that is open. */
    returnsToLink: true,
  },
  {
    name: "qpid",
    absent: absentQpid,
    start: startQpid,
    scheduler: false,
    offersDelays: false,
    delaysAnywhere: false,
    delaying: () => `delayed.${freshQueue()}`,
    keepsCount: true,
    countOfLeft: 1,
    countOfRejected: 1,
    returnsToLink: false,
  },
];

for (const other of OTHERS) {
  const { name, scheduler } = other;
  const ignore = await other.absent({ own: true });
  const broker = brokerOfFile(ignore, () => other.start({ own: true }));
  const run: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });
  const live = (title: string, work: (fixture: Fixture) => Promise<void>): void =>
    run(`${name}: ${title}`, () => withFixture(broker().url, work));

  testTransport(
    run,
    name,
    () => artemisHarness(broker(), () => artemis({ url: broker().url, scheduler })),
    {
      ...FEATURES,
      failWrites: false,
      skip: {
        "size() counts what waits, what is delayed and what is in flight, where it is offered":
          NO_SIZE,
        "a snapshot ends with what was there, whatever is published meanwhile": NO_SIZE,
      },
    },
  );

  testDecisionTable(run, {
    name,
    url: () => broker().url,
    keepsCount: other.keepsCount,
    count: async (transport, queue) => (await Array.fromAsync(transport.peek(queue))).length,
  });

  live("counts and snapshots are refused at once, and nothing is asked", async (fixture) => {
    const transport = await fixture.transport();
    await assert.rejects(transport.size(fixture.queue), { code: "unsupported" });
    const options = {
      prefetch: 1,
      receiving: new AbortController().signal,
      lost: () => {},
      snapshot: true,
    };
    await assert.rejects(transport.subscribe(fixture.queue, options), { code: "unsupported" });
    await fixture.peer.send("activemq.management", { body: "the first" });
    const [first = {}] = await fixture.peer.receive("activemq.management");
    assert.equal(first.body, "the first");
  });

  live("a warning tells where the connection does not offer delays", async (fixture) => {
    const codes: string[] = [];
    await fixture.transport({}, {
      emit: (event) => void (event.type === "warning" && codes.push(event.code)),
    });
    assert.deepEqual(codes, other.offersDelays ? [] : ["noScheduler"]);
  });

  live("a delayed publish and a delayed retry come when they are due", async (fixture) => {
    const queue = other.delaying();
    const { bq } = fixture.client({ queue, retry: { baseMs: 600 } });
    const timesMs: number[] = [];
    const attempts: number[] = [];
    bq.handle(SAMPLE_URN, (_, { attempt }) => {
      timesMs.push(performance.now());
      attempts.push(attempt);
      if (attempt === 1) throw new Error("fails once");
    });
    const sentMs = performance.now();
    await bq.publish(SAMPLE_URN, {}, { delayMs: 600 });
    await bq.consume({ maxMessages: 2, waitMs: 20_000 });
    assert.deepEqual(attempts, [1, 2]);
    assert.ok(timesMs[0]! - sentMs >= 400, `it was published for later, and came at ${timesMs[0]}`);
    assert.ok(timesMs[1]! - timesMs[0]! >= 400, "the retry was for later");
  });

  live("peek shows more than a session holds, and takes nothing", async (fixture) => {
    const transport = await fixture.transport();
    const some = Array.from({ length: 1_500 }, () => ({ body: bytes("x") }));
    for (let times = 0; times < 6; times++) await transport.publish(fixture.queue, some);
    for (let times = 0; times < 2; times++) {
      await eventually(async () => {
        const shown = await Array.fromAsync(transport.peek(fixture.queue, { max: 10_000 }));
        assert.equal(shown.length, 9_000);
      });
    }
  });

  live("a worker counts what fails on its link", async (fixture) => {
    const { bq } = fixture.client({ maxAttempts: 3, deadLetter: true });
    const attempts: number[] = [];
    bq.handle(SAMPLE_URN, (_, { attempt }) => {
      attempts.push(attempt);
      throw new Error("fails");
    });
    await bq.publish(SAMPLE_URN, {});
    await bq.consume({ maxMessages: 3, waitMs: 10_000 });
    assert.deepEqual(attempts, [1, 2, 3]);
  });

  /** The count of a message after that, seen by another client; undefined when it does not come. */
  const countAfter = async (
    fixture: Fixture,
    settlement: Settlement | undefined,
    waitMs: number = 10_000,
  ): Promise<number | undefined> => {
    const transport = await fixture.transport();
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
    const subscription = await fixture.subscribe(transport);
    const [delivery] = await subscription.receive(1, 10_000);
    if (settlement !== undefined) await settleOne(subscription, delivery!, settlement);
    await subscription.close();
    // The transport itself remembers what failed.
    const again = await fixture.subscribe(await fixture.transport());
    const [came] = await again.receive(1, waitMs);
    if (came === undefined) return undefined;
    await settleOne(again, came, { kind: "ack" });
    return came.counting.floor ?? 0;
  };

  live(
    "a message that is returned, or was unsettled when the link closed, is not counted",
    async (fixture) => {
      assert.equal(await countAfter(fixture, { kind: "return" }), 0);
      assert.equal(await countAfter(fixture, undefined), 0);
    },
  );

  live("a count outlives its link on some brokers", async (fixture) => {
    const settlement: Settlement = {
      kind: "retry",
      body: bytes(SAMPLE_BODY),
      attempts: 1,
      delayMs: 0,
    };
    assert.equal(await countAfter(fixture, settlement), other.keepsCount ? 1 : 0);
  });

  live("what is left unsettled is counted by some brokers", async (fixture) => {
    assert.equal(await countAfter(fixture, { kind: "leave" }), other.countOfLeft);
  });

  live("what is rejected goes to a place of the broker's own, or comes again", async (fixture) => {
    const settlement: Settlement = { kind: "deadLetterNatively", reason: "failed" };
    const { countOfRejected } = other;
    const waitMs = countOfRejected === undefined ? 500 : 10_000;
    assert.equal(await countAfter(fixture, settlement, waitMs), countOfRejected);
  });

  live(
    "a returned message goes to another worker, at the latest when its link closes",
    async (fixture) => {
      const transport = await fixture.transport();
      await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
      const first = await fixture.subscribe(transport);
      const second = await fixture.subscribe(transport);
      const [delivery] = await first.receive(1, 10_000);
      await settleOne(first, delivery!, { kind: "return" });
      const early = await second.receive(1, other.returnsToLink ? 500 : 10_000);
      assert.equal(early.length, other.returnsToLink ? 0 : 1);
      await first.close();
      const late = early.length > 0 ? early : await second.receive(1, 10_000);
      assert.equal(await settleOne(second, late[0]!, { kind: "ack" }), "settled");
    },
  );

  live("a queue that cannot delay a message refuses it alone", async (fixture) => {
    const transport = await fixture.transport();
    const messages = [{ body: bytes(SAMPLE_BODY) }, { body: bytes(SAMPLE_BODY), delayMs: 600 }, {
      body: bytes(SAMPLE_BODY),
    }];
    const outcomes = await transport.publish(fixture.queue, messages);
    const wanted = ["confirmed", other.delaysAnywhere ? "confirmed" : "failed", "confirmed"];
    assert.deepEqual(outcomes.map(({ status }) => status), wanted);
  });
}
