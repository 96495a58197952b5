/**
 * A worker on kafkajs whose coordinator moves, or cannot take its join at once.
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

/** The next failure of each method, by its name and the group. */
const faults = new Map<string, () => Error>();
const METHODS = {
  broker: ["heartbeat", "joinGroup", "syncGroup", "offsetCommit"],
  cluster: ["findGroupCoordinator"],
};

// The transport keeps the methods that a broker has when it is made, so they are replaced before that.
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

/** Lets the next call of a method of the client's own for a group fail. */
function failOnce(name: string, groupId: string, error: () => Error) {
  faults.set(`${name} ${groupId}`, error);
}

/** Returns the error that kafkajs makes of a broker's answer. */
function refusal(type: string): Error {
  const { errorCodes, createErrorFromCode } = createRequire(import.meta.url)(
    "kafkajs/src/protocol/error.js",
  );
  return createErrorFromCode(errorCodes.find((one: { type: string }) => one.type === type).code);
}

for (const request of ["heartbeat", "offsetCommit"]) {
  test(
    `${request} follows a coordinator that has moved, without a join, a repeat or a warning`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const { fixture, groupId } = group;
        const queue = await group.newQueue(1);
        const { bq, seen } = group.client(queue);
        bq.handle(SAMPLE_URN, () => {});
        const stop = group.startWorker(bq);
        const handleUpTo = async (offset: bigint) => {
          await fixture.write(queue, [{ value: SAMPLE_BODY }]);
          await eventually(async () => await fixture.committed(groupId, queue) === offset);
        };
        await handleUpTo(1n);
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
        await handleUpTo(3n);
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

// A node that has just taken over a group answers like this, and accepts the heartbeats of its members.
const REJOINS = [
  ["REBALANCE_IN_PROGRESS", "joinGroup"],
  ["REBALANCE_IN_PROGRESS", "syncGroup"],
  ["UNKNOWN_MEMBER_ID", "joinGroup"],
] as const;
for (const [reason, request] of REJOINS) {
  test(
    `after ${reason}, a ${request} that meets a loading coordinator is repeated, and messages and retries go on`,
    () =>
      withGroupFixture(broker(), { retryTiersMs: [100], reinject: true }, async (group) => {
        const queue = await group.newQueue(1);
        const { bq, seen } = group.client(queue);
        bq.handle(SAMPLE_URN, (_, { attempt }) => assert.equal(attempt, 2));
        const stop = group.startWorker(bq);
        let sent = 0n;
        const flows = async () => {
          await bq.publish(SAMPLE_URN, {});
          sent++;
          await eventually(async () => {
            const { fixture, groupId, reinjectGroupId } = group;
            assert.equal(await fixture.committed(groupId, queue), 2n * sent);
            assert.equal(await fixture.committed(reinjectGroupId, `${queue}.retry.1`), sent);
          });
        };
        await flows();
        for (const groupId of [group.groupId, group.reinjectGroupId]) {
          const struck = Promise.withResolvers<void>();
          failOnce("heartbeat", groupId, () => {
            failOnce(request, groupId, () => {
              struck.resolve();
              return refusal("GROUP_LOAD_IN_PROGRESS");
            });
            return refusal(reason);
          });
          await struck.promise;
          await flows();
        }
        await stop();
        assert.equal(seen.of("handled").length, 3);
        assert.deepEqual(seen.of("disconnected"), []);
      }),
    { ignore },
  );
}

test(
  "a worker that stops does not wait for all retries of a join",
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
      assert.ok(joins < 12, "the client has gone on joining");
    }),
  { ignore },
);
