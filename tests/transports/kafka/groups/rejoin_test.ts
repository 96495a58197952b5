/**
 * A client that has to join again, cannot at once, and forgets it: it fetches on without being a
 * member.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { B0, U } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

type Method = (options: { readonly groupId: string }) => Promise<unknown>;

/** Lets the next call of a method of the client's own for a group fail. */
function failOnce(module: string, name: string, groupId: string, error: () => Error) {
  const { prototype } = createRequire(import.meta.url)(`kafkajs/src/${module}/index.js`);
  const method: Method = prototype[name];
  prototype[name] = function (options: { readonly groupId: string }): Promise<unknown> {
    if (options.groupId !== groupId) return method.call(this, options);
    prototype[name] = method;
    return Promise.reject(error());
  };
}

test(
  "a client that forgot to rejoin is given up, and the worker continues",
  () =>
    withGroupFixture(
      broker(),
      { sessionTimeoutMs: 3_000, heartbeatIntervalMs: 300 },
      async (group) => {
        const queue = await group.newQueue(1);
        const { bq, seen } = group.client(queue);
        bq.handle(U, () => {});
        const stop = group.work(bq);
        await group.fixture.write(queue, [{ value: B0 }]);
        await eventually(async () => await group.fixture.committed(group.groupId, queue) === 1n);
        const unknown = {
          name: "KafkaJSProtocolError",
          type: "UNKNOWN_MEMBER_ID",
          retriable: false,
        };
        const away = { name: "KafkaJSConnectionError", retriable: true };
        const { groupId } = group;
        const refused = Object.assign(new Error("not aware of this member"), unknown);
        // The second fault must meet the join that the first one causes, so it is set at that moment.
        failOnce("broker", "heartbeat", groupId, () => {
          failOnce("cluster", "findGroupCoordinator", groupId, () =>
            Object.assign(new Error(), away));
          return refused;
        });
        await seen.waitFor(() =>
          seen.of("receiveFailed").some(({ error }) =>
            /confirmed no heartbeat/.test(error.message)
          )
        );
        await group.fixture.write(queue, [{ value: B0 }, { value: B0 }]);
        await eventually(async () =>
          assert.equal(await group.fixture.committed(groupId, queue), 3n)
        );
        await stop();
      },
    ),
  { ignore },
);
