/**
 * The sockets of kafkajs that are closed when a request times out.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { fakeClock } from "@bq/core/testing";
import { Sockets } from "../../../../transports/kafka/clients/kafkajs/sockets.ts";
import { test } from "../../../fixtures/harness.ts";

/** The request on `asked` times out after 25 s. Returns the sockets that are closed then. */
async function closedAfter(receives: { before?: string; afterTimeOut?: string }) {
  const clock = fakeClock();
  const closed: string[] = [];
  const watch = new Sockets(clock);
  const ports = { asked: 1, idle: 1, busy: 1, otherNode: 2 };
  const sockets = new Map(
    Object.entries(ports).map(([name, remotePort]) => [
      name,
      Object.assign(new EventEmitter(), { remotePort, destroy: () => closed.push(name) }),
    ]),
  );
  for (const socket of sockets.values()) watch.onConnect(socket as never);
  const sentAtMs = clock.now();
  await clock.advance(25_000);
  sockets.get(receives.before ?? "")?.emit("data");
  void watch.onRequestTimeout(
    sockets.get("asked") as never,
    sentAtMs,
    () => closed.push("reported"),
  );
  sockets.get(receives.afterTimeOut ?? "")?.emit("data");
  await clock.advance(1_000);
  return closed;
}

test("a silent socket is closed, with the other silent ones to its node", async () => {
  assert.deepEqual(await closedAfter({ before: "busy" }), ["reported", "asked", "idle"]);
});

test("a socket on which bytes arrive stays open", async () => {
  assert.deepEqual(await closedAfter({ before: "asked" }), []);
});

test("bytes that have waited for a blocked event loop keep a socket open", async () => {
  assert.deepEqual(await closedAfter({ afterTimeOut: "asked" }), []);
});
