/**
 * Tests which errors are fatal (`transports/artemis/errors.ts`), and how the transport reacts to a
 * connection that is lost while it opens, peeks or closes (`connection.ts`).
 *
 * An error is _fatal_ if a retry cannot help. A _supplied connection_ is a rhea connection that the
 * user passes as the option `client`, and that only rhea reconnects.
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
/** The bytes that identify an AMQP `end` frame, which closes a session. */
const END_FRAME = Buffer.from([0x00, 0x53, 0x17]);
/** The bytes that identify an AMQP `flow` frame, which gives the broker credit to send. */
const FLOW_FRAME = Buffer.from([0x00, 0x53, 0x13]);

test("a broker error is fatal if access is denied, but not for words in a queue's name", () => {
  const cases = [
    // These names contain words from login and TLS errors, such as "cert_" in "concert_orders".
    {
      condition: "amqp:resource-deleted",
      description: "Queue was deleted: authentication-events",
      isFatal: false,
    },
    {
      condition: "amqp:resource-deleted",
      description: "Queue was deleted: concert_orders",
      isFatal: false,
    },
    { condition: "amqp:not-found", description: "no queue certificates: SASL", isFatal: false },
    // Denied access is recognized by its condition, or by Artemis' text for a missing permission.
    { condition: "amqp:unauthorized-access", description: "any", isFatal: true },
    {
      condition: "amqp:internal-error",
      description: "AMQ229032: User: me does not have permission='SEND' on address q",
      isFatal: true,
    },
  ];
  for (const { condition, description, isFatal } of cases) {
    const error = connectionError("receive from 'x'", brokerError({ condition, description }, ""));
    assert.equal(error.fatal, isFatal, `fatal is ${error.fatal} for: ${error.message}`);
  }
});

test("a system error is fatal for a bad certificate, but not for words in a host's name", () => {
  const cases = [
    { message: "getaddrinfo EAI_AGAIN mq.concert_x.example", code: "EAI_AGAIN", isFatal: false },
    {
      message: "getaddrinfo ENOTFOUND sasl-mq.certificate.internal",
      code: "ENOTFOUND",
      isFatal: false,
    },
    // EPERM comes from a firewall, or from a Kubernetes service without a ready pod.
    { message: "connect EPERM 127.0.0.1:5672", code: "EPERM", isFatal: false },
    { message: "any", code: "CERT_HAS_EXPIRED", isFatal: true },
    { message: "any", code: "DEPTH_ZERO_SELF_SIGNED_CERT", isFatal: true },
    { message: "invalid peer certificate: UnknownIssuer", code: undefined, isFatal: true },
  ];
  for (const { message, code, isFatal } of cases) {
    const error = connectionError("connect to 'x'", Object.assign(new Error(message), { code }));
    assert.equal(error.fatal, isFatal, `fatal is ${error.fatal} for '${message}' (${code})`);
  }
});

/**
 * Runs an AMQP server that closes its first connection with `amqp:connection:forced`, either
 * immediately, together with its open frame, or once `when` resolves.
 */
async function withForceClosingServer(
  when: Promise<void> | "immediately",
  description: string,
  use: (port: number) => Promise<void>,
): Promise<void> {
  const container = rhea.create_container();
  for (const event of ["connection_error", "connection_close", "disconnected", "error"]) {
    container.on(event as never, (() => {}) as never);
  }
  let hasSeenConnection = false;
  container.on("connection_open", ({ connection }) => {
    if (hasSeenConnection) return;
    hasSeenConnection = true;
    const close = (): void =>
      connection.close({ condition: "amqp:connection:forced", description });
    if (when === "immediately") close();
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

test("open() rejects with a non-fatal error if the broker's open and close frames arrive together", async () => {
  await withForceClosingServer("immediately", "going down", async (port) => {
    const opening = openTransport(`artemis://127.0.0.1:${port}`);
    await assert.rejects(opening, { code: "connection", fatal: false, message: /forced/ });
  });
});

for (const reason of ["the broker is going down", "Failed to authenticate"]) {
  test(`a supplied connection is used again after a forced close with the reason '${reason}'`, async () => {
    const opened = Promise.withResolvers<void>();
    await withForceClosingServer(opened.promise, reason, async (port) => {
      const connection = rhea.create_container().connect({
        host: "127.0.0.1",
        port,
        username: "anonymous",
        reconnect: 20,
      } as never);
      const events: string[] = [];
      const transport = artemis({ client: connection });
      await transport.open(context({ emit: ({ type }) => void events.push(type) }));
      opened.resolve();
      await eventually(() =>
        assert.ok(
          events.filter((type) => type === "connected").length > 1,
          `the events are ${events}`,
        )
      );
      await transport.close();
      const closed = new Promise((resolve) => connection.on("connection_close", resolve));
      connection.close();
      await closed;
    });
  });
}

test(
  "receive() rejects with a fatal error once a supplied connection reaches its reconnect_limit",
  async () => {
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
  },
  { ignore },
);

test(
  "a subscription's close() resolves if the connection is cut before the broker replies",
  async () => {
    const proxy = await startProxy(broker().port);
    const transport = await openTransport(`artemis://127.0.0.1:${proxy.port}`);
    const { signal } = new AbortController();
    const subscription = await transport.subscribe(freshQueue(), {
      prefetch: 1,
      receiving: signal,
      lost: () => {},
    });
    const cut = proxy.cutAnswer({
      request: (chunk: Uint8Array) => Buffer.from(chunk).includes(END_FRAME),
    });
    await subscription.close();
    // This resolves only if close() sent an `end` frame and the proxy cut the connection.
    await cut;
    await transport.close();
    await proxy.close();
  },
  { ignore },
);

test("peek() rejects if its connection is cut, instead of returning a partial result", async () => {
  const proxy = await startProxy(broker().port);
  const transport = await openTransport(`artemis://127.0.0.1:${proxy.port}`);
  const queue = freshQueue();
  await transport.publish(queue, [{ body: new Uint8Array(1) }]);
  // peek() first queries the management API, which also sends flow frames. So wait for the
  // browsing link, whose distribution mode is "copy", and cut at the next flow frame.
  let isBrowsing = false;
  proxy.cutAnswer({
    request(chunk: Uint8Array): boolean {
      if (isBrowsing) return Buffer.from(chunk).includes(FLOW_FRAME);
      isBrowsing = Buffer.from(chunk).includes("copy");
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
