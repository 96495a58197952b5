/**
 * Which errors are fatal, and connections that end while they begin or while they end.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { AddressInfo, Server } from "node:net";
import { artemis } from "@bq/artemis";
import rhea from "rhea";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { brokerError, connectionError } from "../../../transports/artemis/errors.ts";
import { context } from "../../fixtures/context.ts";
import {
  absentArtemis,
  brokerOfFile,
  startArtemis,
  startProxy,
} from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { openTransport } from "./harness.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());
/** A frame that ends a session. */
const END = Buffer.from([0x00, 0x53, 0x17]);
/** A frame that gives credit. */
const FLOW = Buffer.from([0x00, 0x53, 0x13]);

function ofBroker(condition: string, description: string): boolean {
  return connectionError("receive from 'x'", brokerError({ condition, description }, "")).fatal;
}

function ofSystem(message: string, code?: string): boolean {
  return connectionError("connect to 'x'", Object.assign(new Error(message), { code })).fatal;
}

test("an error of a broker goes by its condition, whatever a queue is named", () => {
  assert.equal(
    ofBroker("amqp:resource-deleted", "Queue was deleted: authentication-events"),
    false,
  );
  assert.equal(ofBroker("amqp:resource-deleted", "Queue was deleted: concert_orders"), false);
  assert.equal(ofBroker("amqp:not-found", "no queue certificates: SASL"), false);
  assert.equal(ofBroker("amqp:unauthorized-access", "any"), true);
  const denied = "AMQ229032: User: me does not have permission='SEND' on address q";
  assert.equal(ofBroker("amqp:internal-error", denied), true);
});

test("an error of the system goes by its code, whatever a host is named", () => {
  assert.equal(ofSystem("getaddrinfo EAI_AGAIN mq.concert_x.example", "EAI_AGAIN"), false);
  assert.equal(ofSystem("getaddrinfo ENOTFOUND sasl-mq.certificate.internal", "ENOTFOUND"), false);
  // A firewall, or a Kubernetes service without a ready pod.
  assert.equal(ofSystem("connect EPERM 127.0.0.1:5672", "EPERM"), false);
  assert.equal(ofSystem("any", "CERT_HAS_EXPIRED"), true);
  assert.equal(ofSystem("any", "DEPTH_ZERO_SELF_SIGNED_CERT"), true);
  assert.equal(ofSystem("invalid peer certificate: UnknownIssuer"), true);
});

/** Runs a broker that closes its first connection, forced: with its open, or when `when` resolves. */
async function withForcing(
  when: Promise<void> | "with its open",
  description: string,
  use: (port: number) => Promise<void>,
): Promise<void> {
  const container = rhea.create_container();
  for (const event of ["connection_error", "connection_close", "disconnected", "error"]) {
    container.on(event as never, (() => {}) as never);
  }
  let forced = false;
  container.on("connection_open", ({ connection }) => {
    if (forced) return;
    forced = true;
    const close = (): void =>
      connection.close({ condition: "amqp:connection:forced", description });
    if (when === "with its open") close();
    else void when.then(close);
  });
  const server = container.listen({ port: 0, host: "127.0.0.1" }) as unknown as Server;
  await new Promise((resolve) => server.on("listening", resolve));
  try {
    await use((server.address() as AddressInfo).port);
  } finally {
    server.close();
  }
}

test("a connection that is closed in one piece with its open has not come up", async () => {
  await withForcing("with its open", "going down", async (port) => {
    const opening = openTransport(`artemis://127.0.0.1:${port}`);
    await assert.rejects(opening, { code: "connection", fatal: false, message: /forced/ });
  });
});

test("a connection given that a broker forces closed may reconnect, whatever the reason", async () => {
  const up = Promise.withResolvers<void>();
  await withForcing(up.promise, "the broker is going down", async (port) => {
    const connection = rhea.create_container().connect({
      host: "127.0.0.1",
      port,
      username: "anonymous",
      reconnect: 20,
    } as never);
    const events: string[] = [];
    const transport = artemis({ client: connection });
    await transport.open(context({ emit: ({ type }) => void events.push(type) }));
    up.resolve();
    await eventually(() =>
      assert.ok(events.filter((type) => type === "connected").length > 1, `${events}`)
    );
    await transport.close();
    const closed = new Promise((resolve) => connection.on("connection_close", resolve));
    connection.close();
    await closed;
  });
});

test("a connection given that gives up after some attempts is fatal", async () => {
  const proxy = await startProxy(broker().port);
  const connection = rhea.create_container().connect({
    host: "127.0.0.1",
    port: proxy.port,
    username: "anonymous",
    initial_reconnect_delay: 20,
    reconnect_limit: 2,
  } as never);
  const transport = await openTransport({ client: connection });
  const queue = freshQueue();
  const { signal } = new AbortController();
  const subscription = await transport.subscribe(queue, {
    prefetch: 1,
    receiving: signal,
    lost: () => {},
  });
  await proxy.close();
  const gaveUp = { code: "connection", fatal: true, message: /will not reconnect/ };
  await eventually(() => assert.rejects(subscription.receive(1, 10), gaveUp));
  await transport.close();
}, { ignore });

test("a subscription whose connection dies before its end is answered is closed", async () => {
  const proxy = await startProxy(broker().port);
  const transport = await openTransport(`artemis://127.0.0.1:${proxy.port}`);
  const { signal } = new AbortController();
  const subscription = await transport.subscribe(freshQueue(), {
    prefetch: 1,
    receiving: signal,
    lost: () => {},
  });
  proxy.cutAnswer({ request: (piece: Uint8Array) => Buffer.from(piece).includes(END) });
  await subscription.close();
  await transport.close();
  await proxy.close();
}, { ignore });

test("a peek whose connection is lost throws, and does not show a part as all", async () => {
  const proxy = await startProxy(broker().port);
  const transport = await openTransport(`artemis://127.0.0.1:${proxy.port}`);
  const queue = freshQueue();
  await transport.publish(queue, [{ body: new Uint8Array(1) }]);
  // The link that browses asks for copies. Before it, the management is asked whether the queue exists.
  let browsing = false;
  proxy.cutAnswer({
    request(piece: Uint8Array): boolean {
      if (browsing) return Buffer.from(piece).includes(FLOW);
      browsing = Buffer.from(piece).includes("copy");
      return false;
    },
  });
  await assert.rejects(Array.fromAsync(transport.peek(queue)), {
    code: "connection",
    message: /Cannot peek at/,
  });
  await transport.close();
  await proxy.close();
}, { ignore });
