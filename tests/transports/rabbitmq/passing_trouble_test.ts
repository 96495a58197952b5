/**
 * Refusals that look final and pass by themselves.
 *
 * @module
 */

import assert from "node:assert/strict";
import { connect, createServer, type Socket } from "node:net";
import { systemClock } from "@bq/core/codec";
import amqp from "amqplib";
import { B0, U } from "../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { context } from "../../fixtures/context.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type Fixture, withFixture } from "./fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore });

const body: Uint8Array = bytes(B0);

it("a queue that another client declares first, with other arguments, is used as it is", async (fixture) => {
  const connection = await amqp.connect(fixture.url, { noDelay: true });
  const createChannel = connection.createChannel.bind(connection);
  connection.createChannel = async () => {
    const channel = await createChannel();
    const assertQueue = channel.assertQueue.bind(channel);
    channel.assertQueue = async (queue, options) => {
      await fixture.admin.declare(fixture.queue, { "x-max-length": 10 });
      return await assertQueue(queue, options);
    };
    return channel;
  };
  const { transport } = await fixture.open({ client: connection });
  const outcomes = await transport.publish(fixture.queue, [{ body }]);
  await transport.close();
  await connection.close();
  assert.deepEqual(outcomes, [{ status: "confirmed" }]);
});

it("the first publish to a queue that was found empty is repeated while the broker refuses it", async (fixture) => {
  const { admin, queue } = fixture;
  // It refuses as a quorum queue without a leader does.
  await admin.declare(queue, { "x-max-length": 0, "x-overflow": "reject-publish" });
  let waits = 0;
  const sleep: typeof systemClock.sleep = async (ms, signal) => {
    if (ms === 50 && ++waits === 3) {
      await admin.delete(queue);
      await admin.declare(queue);
    }
    await systemClock.sleep(ms, signal);
  };
  const transport = fixture.transport();
  await transport.open(context({ clock: { ...systemClock, elapsed: () => 0, sleep } }));
  assert.deepEqual(await transport.publish(queue, [{ body }]), [{ status: "confirmed" }]);
  assert.deepEqual([waits, await admin.count(queue)], [3, 1]);
});

it("a load balancer that answers in HTTP while the broker is away does not end the worker", async (fixture) => {
  const sockets: Set<Socket> = new Set();
  let isAway = false;
  let answers = 0;
  const balancer = createServer((socket) => {
    sockets.add(socket.on("error", () => {}));
    if (isAway) {
      socket.once("data", () => {
        answers++;
        socket.end("HTTP/1.1 503 Service Unavailable\r\n\r\n");
      });
      return;
    }
    const onward = connect(broker().port, "127.0.0.1").on("error", () => {});
    sockets.add(onward);
    socket.pipe(onward).pipe(socket);
  });
  await new Promise<void>((resolve) => balancer.listen(0, "127.0.0.1", resolve));
  const url = new URL(fixture.url);
  url.port = `${(balancer.address() as { port: number }).port}`;
  const { bq, seen } = fixture.client({}, fixture.transport({ url: url.href }));
  try {
    bq.handle(U, () => {});
    const run = bq.run();
    await bq.publish(U, {});
    await seen.waitFor("handled");
    isAway = true;
    for (const socket of sockets) socket.destroy();
    const isRefused = (): boolean =>
      seen.of("receiveFailed").some(({ error }) => /does not speak/.test(error.message));
    await Promise.race([run, eventually(isRefused)]);
    assert.ok(answers > 0);
    isAway = false;
    await fixture.admin.put(fixture.queue, body);
    await Promise.race([run, seen.waitFor(() => seen.of("handled").length >= 2)]);
  } finally {
    await bq.close();
    for (const socket of sockets) socket.destroy();
    balancer.close();
  }
});
