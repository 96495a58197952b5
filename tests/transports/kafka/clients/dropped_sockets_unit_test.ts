/**
 * Tests which sockets `transports/kafka/clients/kafkajs/sockets.ts` closes when a request times
 * out.
 *
 * A socket is _silent_ if it has received nothing since the request was sent, as when a NAT has
 * dropped the connection.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { fakeClock } from "@bq/core/testing";
import { Sockets } from "../../../../transports/kafka/clients/kafkajs/sockets.ts";
import { test } from "../../../fixtures/harness.ts";

/**
 * Times out a request on the socket named `asked` after 25 s. Returns a log with the name of each
 * socket that is closed, and "reported" when the silence is reported.
 *
 * @param receivesData Names the socket that receives data just before or just after the timeout.
 */
async function timeOutRequest(receivesData: { beforeTimeout?: string; afterTimeout?: string }) {
  const clock = fakeClock();
  const log: string[] = [];
  const tracker = new Sockets(clock);
  const ports = { asked: 1, idle: 1, busy: 1, otherNode: 2 };
  const sockets = new Map(
    Object.entries(ports).map(([name, remotePort]) => [
      name,
      Object.assign(new EventEmitter(), { remotePort, destroy: () => log.push(name) }),
    ]),
  );
  for (const socket of sockets.values()) tracker.onConnect(socket as never);

  const sentAtMs = clock.now();
  await clock.advance(25_000);
  sockets.get(receivesData.beforeTimeout ?? "")?.emit("data");
  void tracker.onRequestTimeout(
    sockets.get("asked") as never,
    sentAtMs,
    () => log.push("reported"),
  );
  sockets.get(receivesData.afterTimeout ?? "")?.emit("data");
  await clock.advance(1_000);
  return log;
}

test("a timeout on a silent socket is reported, and closes every silent socket to that node", async () => {
  assert.deepEqual(await timeOutRequest({ beforeTimeout: "busy" }), ["reported", "asked", "idle"]);
});

test("a timeout closes no socket if the request's socket has received data", async () => {
  assert.deepEqual(await timeOutRequest({ beforeTimeout: "asked" }), []);
});

test("a timeout closes no socket if data is read just afterwards, as after a blocked event loop", async () => {
  assert.deepEqual(await timeOutRequest({ afterTimeout: "asked" }), []);
});
