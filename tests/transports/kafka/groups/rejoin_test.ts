/**
 * Tests a kafkajs worker whose _coordinator_ moves or is still loading the group
 * (`transports/kafka/clients/kafkajs/internals/coordinator.ts`). The coordinator is the broker node
 * that handles a group's joins, heartbeats and commits. The tests inject its errors into kafkajs.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

/** The next failure of each method, keyed by `<method> <group id>`. */
const faults = new Map<string, () => Error>();
const METHODS = {
  broker: ["heartbeat", "joinGroup", "syncGroup", "offsetCommit"],
  cluster: ["findGroupCoordinator"],
};

// The transport captures a broker's methods when the broker is created, so patch them first.
for (const [module, names] of Object.entries(METHODS)) {
  const { prototype } = createRequire(import.meta.url)(`kafkajs/src/${module}/index.js`);
  for (const name of names) {
    const method = prototype[name];
    prototype[name] = function (options: { readonly groupId: string }): Promise<unknown> {
      const key = `${name} ${options.groupId}`;
      const error = faults.get(key);
      faults.delete(key);
      return error ? Promise.reject(error()) : method.call(this, options);
    };
  }
}

/** Makes the group's next call of an internal kafkajs method fail. */
function failOnce(name: string, groupId: string, error: () => Error) {
  faults.set(`${name} ${groupId}`, error);
}

/** Returns the error that kafkajs creates for a broker's error code. */
function refusal(type: string): Error {
  const { errorCodes, createErrorFromCode } = createRequire(import.meta.url)(
    "kafkajs/src/protocol/error.js",
  );
  return createErrorFromCode(
    errorCodes.find((entry: { type: string }) => entry.type === type).code,
  );
}

for (const request of ["heartbeat", "offsetCommit"]) {
  test(
    `${request} follows a moved coordinator without a rejoin, a redelivery or a commitFailed warning`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const { fixture, groupId } = group;
        const queue = await group.newQueue(1);
        const { bq, seen } = group.client(queue);
        bq.handle(SAMPLE_URN, () => {});
        const stop = group.startWorker(bq);
        const writeAndAwaitCommit = async (offset: bigint) => {
          await fixture.write(queue, [{ value: SAMPLE_BODY }]);
          await eventually(async () =>
            assert.equal(await fixture.committed(groupId, queue), offset)
          );
        };
        await writeAndAwaitCommit(1n);

        // The coordinator moves, and the first lookup fails. The joinGroup fault only detects a
        // rejoin.
        let hasRejoined = false;
        failOnce("joinGroup", groupId, () => {
          hasRejoined = true;
          return refusal("GROUP_LOAD_IN_PROGRESS");
        });
        const lookedUp = Promise.withResolvers<void>();
        failOnce("findGroupCoordinator", groupId, () => {
          lookedUp.resolve();
          return refusal("GROUP_COORDINATOR_NOT_AVAILABLE");
        });
        failOnce(request, groupId, () => refusal("NOT_COORDINATOR_FOR_GROUP"));
        await fixture.write(queue, [{ value: SAMPLE_BODY }]);
        await lookedUp.promise;
        await writeAndAwaitCommit(3n);
        await stop();

        const warnings = seen.of("warning").filter(({ code }) => code === "commitFailed");
        assert.deepEqual({ hasRejoined, handled: seen.of("handled").length, warnings }, {
          hasRejoined: false,
          handled: 3,
          warnings: [],
        });
      }),
    { ignore },
  );
}

// A node that has just taken over a group refuses joins with GROUP_LOAD_IN_PROGRESS, but accepts
// heartbeats. `reason` is the heartbeat error that starts the rejoin.
const REJOINS = [
  { reason: "REBALANCE_IN_PROGRESS", request: "joinGroup" },
  { reason: "REBALANCE_IN_PROGRESS", request: "syncGroup" },
  { reason: "UNKNOWN_MEMBER_ID", request: "joinGroup" },
] as const;
for (const { reason, request } of REJOINS) {
  test(
    `after ${reason}, a ${request} refused by a loading coordinator is retried, and messages and retries continue`,
    () =>
      withGroupFixture(broker(), { retryTiersMs: [100], reinject: true }, async (group) => {
        const queue = await group.newQueue(1);
        const { bq, seen } = group.client(queue);
        // Each message fails once, so it appears twice on the work topic and once on the tier.
        bq.handle(SAMPLE_URN, (_, { attempt }) => assert.equal(attempt, 2));
        const stop = group.startWorker(bq);
        let sent = 0n;
        const assertMessageIsRetried = async () => {
          await bq.publish(SAMPLE_URN, {});
          sent++;
          await eventually(async () => {
            const { fixture, groupId, reinjectGroupId } = group;
            assert.equal(await fixture.committed(groupId, queue), 2n * sent);
            assert.equal(await fixture.committed(reinjectGroupId, `${queue}.retry.1`), sent);
          });
        };
        await assertMessageIsRetried();

        // The worker and then the re-injector are made to rejoin.
        for (const groupId of [group.groupId, group.reinjectGroupId]) {
          const joinRefused = Promise.withResolvers<void>();
          failOnce("heartbeat", groupId, () => {
            failOnce(request, groupId, () => {
              joinRefused.resolve();
              return refusal("GROUP_LOAD_IN_PROGRESS");
            });
            return refusal(reason);
          });
          await joinRefused.promise;
          await assertMessageIsRetried();
        }
        await stop();
        assert.equal(seen.of("handled").length, 3);
        assert.deepEqual(seen.of("disconnected"), []);
      }),
    { ignore },
  );
}

test(
  "a stopping worker does not wait for all retries of a refused join",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const { bq } = group.client(await group.newQueue(1));
      bq.handle(SAMPLE_URN, () => {});
      let joins = 0;
      const refuseJoins = () =>
        failOnce("joinGroup", group.groupId, () => {
          joins++;
          refuseJoins();
          return refusal("GROUP_LOAD_IN_PROGRESS");
        });
      failOnce("heartbeat", group.groupId, () => {
        refuseJoins();
        return refusal("UNKNOWN_MEMBER_ID");
      });
      const stop = group.startWorker(bq);
      await eventually(() => joins > 0);
      await stop();
      // A refused join is retried every 200 ms for 10 s, about 50 times. The limit is a margin.
      assert.ok(joins < 12, `the client tried to join ${joins} times`);
    }),
  { ignore },
);
