/**
 * Tests how the Kafka client adapters (`transports/kafka/clients/`) handle slow brokers, silent
 * brokers and library calls that hang. A _silent_ broker accepts connections, but never answers.
 *
 * It also tests an idle worker's timers, and `backOff` in `transports/kafka/connection.ts`.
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

const ignore = await absentKafka() || absentPlatforms("node");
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

test("a socket fails after 10 s if its broker answers neither the request nor a probe", async () => {
  const server = createServer((socket) => socket.on("error", () => {}).resume());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as { port: number };
  // `Sockets` counts silence in sleeps of 1 s. This clock shortens each sleep to 1 ms.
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
  "kafkajs: connect() skips a silent first host, and publish() and size() do not dial it again",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const silent = await startProxy(broker().port);
      group.onClose(() => silent.close());
      silent.stall();
      let silentHostDials = 0;
      const socketFactory = ({ port, onConnect }: { port: number; onConnect(): void }): Socket => {
        if (port === silent.port) silentHostDials++;
        return connect({ host: "127.0.0.1", port }, onConnect);
      };
      const url = `kafka://127.0.0.1:${silent.port},127.0.0.1:${broker().port}`;
      const { bq } = group.client(
        queue,
        {},
        group.transport({ url, clientOptions: { socketFactory } }),
      );
      await bq.connect();
      const dialsAfterConnect = silentHostDials;
      await bq.publish(SAMPLE_URN, {});
      assert.equal((await bq.size(queue)).ready, 1);
      assert.ok(dialsAfterConnect > 0, "connect() never dialled the silent host");
      assert.equal(silentHostDials, dialsAfterConnect);
    }),
  { ignore, timeoutMs: 180_000 },
);

test(
  "an idle worker writes nothing to stderr, and sets no negative timeout and no interval under 1 s",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const platforms = [
        { platform: "deno", runArgs: ["run", "-A", "--quiet"] },
        { platform: "node", runArgs: [] },
      ] as const;
      for (const { platform, runArgs } of platforms) {
        const program = [
          "tests/transports/kafka/programs/idle.ts",
          broker().url,
          await group.newQueue(1),
        ];
        const { stdout, stderr } = await child(platform, [...runArgs, ...program], {
          timeoutMs: 90_000,
        });
        assert.equal(stderr, "", `${platform} printed: ${stderr}`);
        // Unpatched, kafkajs rearms a timeout with a negative delay, and polls ten times a second.
        const { timer: shortestTimeoutMs, intervals } = JSON.parse(stdout);
        assert.ok(shortestTimeoutMs >= 0, `${platform} set a timeout of ${shortestTimeoutMs} ms`);
        assert.ok(
          intervals.every((ms: number) => ms >= 1_000),
          `${platform} set intervals of ${intervals} ms`,
        );
      }
    }),
  { ignore, timeoutMs: 240_000 },
);

test("backOff() returns early when a lost connection comes back", async () => {
  const connection = await BrokerConnection.create(
    resolveOptions({ url: broker().url }),
    contextOf(),
  );
  try {
    await connection.open();
    const signal = AbortSignal.any([]);
    const waiting = connection.backOff(3_600_000, signal);
    connection.lost(new Error("the consumer has ended"));
    // The test times out unless the reconnect interrupts the one-hour backoff.
    await waiting;
  } finally {
    await connection.close({});
  }
}, { ignore });

test(
  "@platformatic/kafka: connect() skips a silent first host, and later clients do not dial it again",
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

/** Makes the next call of a method return a promise that never settles. Later calls work. */
function makeNextCallHang(prototype: object, name: string): void {
  const method = Object.getOwnPropertyDescriptor(prototype, name)!;
  Object.defineProperty(prototype, name, {
    ...method,
    value: () => new Promise(() => void Object.defineProperty(prototype, name, method)),
  });
}

test(
  "@platformatic/kafka: a publish whose send() hangs is uncertain, and does not block the next publish",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const bootstrapBrokers = [`127.0.0.1:${broker().port}`];
      const client = platformaticClient({ bootstrapBrokers, requestTimeout: 8_000 });
      const { bq } = group.client(queue, {}, kafka({ client, groupId: uniqueName("group") }));
      makeNextCallHang(Producer.prototype, "send");
      await assert.rejects(bq.publish(SAMPLE_URN, {}, { timeoutMs: 120_000 }), {
        code: "publish_uncertain",
        // A write times out after three times the `requestTimeout`.
        message: /not ended the write within 24000 ms/,
      });
      await bq.publish(SAMPLE_URN, {});
      assert.equal((await bq.size(queue)).ready, 1);
    }),
  { ignore },
);

test(
  "@platformatic/kafka: a consumer whose fetch() hangs is replaced, and the message is handled",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const client = platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] });
      // Shorten the 120 s timeout for a hung library call to 10 s.
      const sleep = (ms: number, signal?: AbortSignal) =>
        systemClock.sleep(ms === 120_000 ? 10_000 : ms, signal);
      const transport = kafka({ client, groupId: uniqueName("group") });
      const { bq, seen } = group.client(queue, { clock: { ...systemClock, sleep } }, transport);
      await bq.publish(SAMPLE_URN, {});
      makeNextCallHang(Consumer.prototype, "fetch");
      void bq.handle(SAMPLE_URN, () => {}).run();
      await eventually(() => seen.of("handled").length === 1, { timeoutMs: 120_000 });
      assert.match(
        seen.of("receiveFailed")[0]!.error.message,
        /client call timed out after 120000 ms/,
      );
    }),
  { ignore },
);
