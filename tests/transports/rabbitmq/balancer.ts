/**
 * Simulates a load balancer that replies with HTTP 503 while its broker is down.
 *
 * @module
 */

import assert from "node:assert/strict";
import { connect, createServer, type Socket } from "node:net";
import type { RabbitmqOptions } from "@bq/rabbitmq";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually } from "../../fixtures/harness.ts";
import type { Fixture } from "./fixture.ts";

/**
 * Asserts that a worker recovers after its load balancer has temporarily replied in HTTP.
 *
 * @param target The URL of the broker that the balancer forwards to.
 */
export async function assertOutlastsBalancer(
  fixture: Fixture,
  target: string,
  options: RabbitmqOptions = {},
): Promise<void> {
  const sockets: Set<Socket> = new Set();
  let isBrokerDown = false;
  let httpReplies = 0;
  const balancer = createServer((socket) => {
    sockets.add(socket.on("error", () => {}));
    if (isBrokerDown) {
      socket.once("data", () => {
        httpReplies++;
        socket.end("HTTP/1.1 503 Service Unavailable\r\n\r\n");
      });
      return;
    }
    const upstream = connect(Number(new URL(target).port), "127.0.0.1").on("error", () => {});
    sockets.add(upstream);
    socket.pipe(upstream).pipe(socket);
  });
  await new Promise<void>((resolve) => balancer.listen(0, "127.0.0.1", resolve));
  const url = new URL(target);
  url.port = `${(balancer.address() as { port: number }).port}`;
  const { bq, seen } = fixture.client({}, fixture.transport({ ...options, url: url.href }));
  try {
    bq.handle(SAMPLE_URN, () => {});
    const run = bq.run();
    await bq.publish(SAMPLE_URN, {});
    await seen.waitFor("handled");

    // The connection drops, and the worker gets an HTTP reply when it reconnects.
    isBrokerDown = true;
    for (const socket of sockets) socket.destroy();
    const hasReportedWrongProtocol = (): boolean =>
      seen.of("receiveFailed").some(({ error }) => /does not speak/.test(error.message));
    await Promise.race([run, eventually(hasReportedWrongProtocol)]);
    assert.ok(httpReplies > 0, `the balancer sent ${httpReplies} HTTP replies`);

    // The broker is back, and the same worker handles another message.
    isBrokerDown = false;
    await fixture.admin.put(fixture.queue, SAMPLE_BODY);
    await Promise.race([run, seen.waitFor(() => seen.of("handled").length >= 2)]);
  } finally {
    await bq.close();
    for (const socket of sockets) socket.destroy();
    balancer.close();
  }
}
