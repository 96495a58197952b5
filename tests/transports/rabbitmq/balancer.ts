/**
 * A load balancer in front of the broker.
 *
 * @module
 */

import assert from "node:assert/strict";
import { connect, createServer, type Socket } from "node:net";
import type { RabbitmqOptions } from "@bq/rabbitmq";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually } from "../../fixtures/harness.ts";
import type { Fixture } from "./fixture.ts";

/** Asserts that a worker goes on after the balancer of the URL `target` has answered in HTTP for a while. */
export async function assertOutlastsBalancer(
  fixture: Fixture,
  target: string,
  options: RabbitmqOptions = {},
): Promise<void> {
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
    const onward = connect(Number(new URL(target).port), "127.0.0.1").on("error", () => {});
    sockets.add(onward);
    socket.pipe(onward).pipe(socket);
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
    isAway = true;
    for (const socket of sockets) socket.destroy();
    const isRefused = (): boolean =>
      seen.of("receiveFailed").some(({ error }) => /does not speak/.test(error.message));
    await Promise.race([run, eventually(isRefused)]);
    assert.ok(answers > 0);
    isAway = false;
    await fixture.admin.put(fixture.queue, SAMPLE_BODY);
    await Promise.race([run, seen.waitFor(() => seen.of("handled").length >= 2)]);
  } finally {
    await bq.close();
    for (const socket of sockets) socket.destroy();
    balancer.close();
  }
}
