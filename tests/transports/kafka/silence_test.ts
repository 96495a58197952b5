/**
 * A slow broker is waited for, a dead one is not, the re-injector goes on as soon as one is back, and an idle
 * worker is quiet.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { connect, createServer, type Socket } from "node:net";
import { once } from "node:events";
import { type Clock, systemClock } from "@bq/core/codec";
import { kafka, platformaticClient } from "@bq/kafka";
import { Consumer, Producer } from "@platformatic/kafka";
import { BrokerConnection } from "../../../transports/kafka/connection.ts";
import { resolveOptions } from "../../../transports/kafka/options.ts";
import { Sockets } from "../../../transports/kafka/clients/kafkajs/sockets.ts";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka, startProxy } from "../../fixtures/brokers/mod.ts";
import { absentPlatforms, child, eventually, test } from "../../fixtures/harness.ts";
import { contextOf, uniqueName } from "./fixture.ts";
import { withGroupFixture } from "./group_fixture.ts";

const ignore = await absentKafka() || absentPlatforms("node24");
const broker = brokerOfFile(ignore, () => startKafka());

test(
  "a write whose answer takes 20 s is confirmed, and sent once",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      let writes = 0;
      const socketFactory = ({ onConnect }: { onConnect(): void }): Socket => {
        const socket = connect({ host: "127.0.0.1", port: broker().port }, onConnect);
        const write = socket.write.bind(socket);
        socket.write = (bytes: Uint8Array | string): boolean => {
          if (!Buffer.from(bytes).includes("slow-write")) return write(bytes);
          writes++;
          void systemClock.sleep(20_000).then(() => write(bytes));
          return true;
        };
        return socket;
      };
      const { bq } = group.client(queue, {}, group.transport({ clientOptions: { socketFactory } }));
      await bq.publish(SAMPLE_URN, { name: "slow-write" }, { timeoutMs: 120_000 });
      assert.equal(writes, 1);
    }),
  { ignore, timeoutMs: 180_000 },
);

test("a node that answers on no socket is given up after ten steps of a second", async () => {
  const server = createServer((socket) => socket.on("error", () => {}).resume());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as { port: number };
  const clock: Clock = { ...systemClock, sleep: (_, signal) => systemClock.sleep(1, signal) };
  const sockets = new Sockets(clock);
  const socket = sockets.open({ host: "127.0.0.1", port, onConnect() {} });
  socket.write("request");
  const [error] = await once(socket, "error");
  sockets.destroy();
  await once(server.close(), "close");
  assert.equal(error.message, "the broker was silent for 10000 ms");
});

test(
  "a silent first host is passed, and not tried again by the producer",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const silent = await startProxy(broker().port);
      group.onClose(() => silent.close());
      silent.stall();
      let dials = 0;
      const socketFactory = ({ port, onConnect }: { port: number; onConnect(): void }): Socket => {
        if (port === silent.port) dials++;
        return connect({ host: "127.0.0.1", port }, onConnect);
      };
      const url = `kafka://127.0.0.1:${silent.port},127.0.0.1:${broker().port}`;
      const { bq } = group.client(
        queue,
        {},
        group.transport({ url, clientOptions: { socketFactory } }),
      );
      await bq.connect();
      const before = dials;
      await bq.publish(SAMPLE_URN, {});
      assert.equal((await bq.size(queue)).ready, 1);
      assert.deepEqual([before > 0, dials], [true, before]);
    }),
  { ignore, timeoutMs: 180_000 },
);

test(
  "an idle worker prints nothing, and kafkajs sets no busy timer",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      for (const [platform, ...start] of [["deno", "run", "-A", "--quiet"], ["node24"]] as const) {
        const program = [
          "tests/transports/kafka/programs/idle.ts",
          broker().url,
          await group.newQueue(1),
        ];
        const { stdout, stderr } = await child(platform, [...start, ...program], {
          timeoutMs: 90_000,
        });
        assert.equal(stderr, "");
        const { timer, intervals } = JSON.parse(stdout);
        assert.ok(timer >= 0 && intervals.every((ms: number) => ms >= 1_000), stdout);
      }
    }),
  { ignore, timeoutMs: 240_000 },
);

test("a backoff of the re-injector ends when the connection is up again", async () => {
  const connection = await BrokerConnection.create(
    resolveOptions({ url: broker().url }),
    contextOf(),
  );
  try {
    await connection.open();
    const signal = AbortSignal.any([]);
    const waiting = connection.backOff(3_600_000, signal);
    connection.lost(new Error("the consumer has ended"));
    await waiting;
  } finally {
    await connection.close({});
  }
}, { ignore });

test(
  "@platformatic/kafka passes a silent first host, and its later clients do not try it",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const silent = await startProxy(broker().port);
      group.onClose(() => silent.close());
      silent.stall();
      const bootstrapBrokers = [silent.port, broker().port].map((port) => `127.0.0.1:${port}`);
      const client = platformaticClient({ bootstrapBrokers, requestTimeout: 12_000 });
      const { bq } = group.client(queue, {}, kafka({ client, groupId: uniqueName("group") }));
      await eventually(() => bq.connect(), { timeoutMs: 120_000 });
      await bq.publish(SAMPLE_URN, {});
      // A consumer tries each request only once, so it would never get past that host.
      const { handled } = await bq.handle(SAMPLE_URN, () => {}).consume({
        maxMessages: 1,
        waitMs: 60_000,
      });
      assert.equal(handled, 1);
    }),
  { ignore, timeoutMs: 240_000 },
);

/** Lets the next call of a method never end. */
function loseNextCall(prototype: object, name: string): void {
  const method = Object.getOwnPropertyDescriptor(prototype, name)!;
  Object.defineProperty(prototype, name, {
    ...method,
    value: () => new Promise(() => void Object.defineProperty(prototype, name, method)),
  });
}

test(
  "@platformatic/kafka: a write that never ends is uncertain, and blocks no later one",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const bootstrapBrokers = [`127.0.0.1:${broker().port}`];
      const client = platformaticClient({ bootstrapBrokers, requestTimeout: 8_000 });
      const { bq } = group.client(queue, {}, kafka({ client, groupId: uniqueName("group") }));
      loseNextCall(Producer.prototype, "send");
      await assert.rejects(bq.publish(SAMPLE_URN, {}, { timeoutMs: 120_000 }), {
        code: "publish_uncertain",
        message: /not ended the write within 24000 ms/,
      });
      await bq.publish(SAMPLE_URN, {});
      assert.equal((await bq.size(queue)).ready, 1);
    }),
  { ignore },
);

test(
  "@platformatic/kafka: a member whose fetch never ends is replaced",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const client = platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] });
      const sleep = (ms: number, signal?: AbortSignal) =>
        systemClock.sleep(ms === 120_000 ? 10_000 : ms, signal);
      const transport = kafka({ client, groupId: uniqueName("group") });
      const { bq, seen } = group.client(queue, { clock: { ...systemClock, sleep } }, transport);
      await bq.publish(SAMPLE_URN, {});
      loseNextCall(Consumer.prototype, "fetch");
      void bq.handle(SAMPLE_URN, () => {}).run();
      await eventually(() => seen.of("handled").length === 1, { timeoutMs: 120_000 });
      assert.match(
        seen.of("receiveFailed")[0]!.error.message,
        /client call timed out after 120000 ms/,
      );
    }),
  { ignore },
);
