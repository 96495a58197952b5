/**
 * Our worker over WebSocket and the Python SDK over its native client share one subscription.
 *
 * @module
 */

import assert from "node:assert/strict";
import type { RunningPulsar } from "../../../fixtures/brokers/mod.ts";
import { DATA, TRACE, URN } from "../../../fixtures/interop/messages.ts";
import type { Peer } from "../../../fixtures/interop/peer.ts";
import { absentPython } from "../../../fixtures/interop/python.ts";
import {
  type Exchange,
  peerFails,
  pythonTests,
  wePublish,
  weWork,
} from "../../../fixtures/interop/python_suite.ts";
import { type Fixture, withFixture } from "../fixture.ts";
import { backlog, callAdminApi, nativeText, takeFrames, topicPath } from "../peer.ts";
import { broker, ignore } from "../shared_broker.ts";

/** An exchange with access to the native messages. */
interface PulsarExchange extends Exchange {
  readonly fixture: Fixture;
}

async function exchangeOf(fixture: Fixture, peer: Peer): Promise<PulsarExchange> {
  const { place, queue, dead } = fixture;
  // The peer's subscription would start at the latest message.
  for (const name of [queue, dead]) {
    await callAdminApi(place, "PUT", topicPath(name));
    await callAdminApi(place, "PUT", `${topicPath(name)}/subscription/babelqueue`);
  }
  const transport = await fixture.transport();
  const next = async (name: string, settling: "acknowledge" | "look"): Promise<string> =>
    nativeText((await takeFrames(place, name, 1, settling))[0]!);
  return {
    fixture,
    peer,
    queue,
    dead,
    client: (options) => fixture.client(options),
    ready: async (name) => (await transport.size(name)).ready,
    size: async (name) => (await backlog(place, name))!,
    holds: (name, count) => fixture.holds(name, count),
    take: (name) => next(name, "acknowledge"),
    look: (name) => next(name, "look"),
  };
}

const exchange = pythonTests<RunningPulsar, PulsarExchange>({
  name: "Pulsar",
  client: "pulsar",
  ignore: ignore || await absentPython("pulsar"),
  // The peer uses the binary protocol, and the shared broker outlives these tests.
  start: () => Promise.resolve({ ...broker(), url: broker().binaryUrl, stop: async () => {} }),
  enter: (_, peer, act) =>
    withFixture(broker().url, async (fixture) => act(await exchangeOf(fixture, peer))),
});

exchange("the peer handles what we publish, with headers or without", async (x) => {
  for (const headers of [{}, { tenant: "7", "bq-replay-bypass": "1" }]) {
    const id = await wePublish(x, headers);
    const { handled } = await x.peer.work({ queue: x.queue, urns: [URN], count: 1 });
    const [{ headers: _, ...message } = { headers: {} }] = handled;
    assert.deepEqual(message, { id, urn: URN, data: DATA, attempts: 0, traceId: TRACE });
  }
  await x.holds(x.queue, 0);
});

exchange("both sides write the same properties beside the same body", async (x) => {
  const { fixture, peer, queue } = x;
  await peer.publish({ queue, job: URN, data: DATA, traceId: TRACE });
  const [theirs] = await fixture.take();
  const transport = await fixture.transport();
  await transport.publish(queue, [{ body: Buffer.from(theirs!.payload, "base64") }]);
  const [mine] = await fixture.take();
  assert.equal(nativeText(mine!), nativeText(theirs!));
  assert.deepEqual(mine!.properties, theirs!.properties);
});

exchange("the other way round: the peer fails, we fail, the peer handles", async (x) => {
  const id = await wePublish(x);
  await peerFails(x, 5);
  await weWork(x, { fail: true, maxAttempts: 5 });
  const { handled } = await x.peer.work({ queue: x.queue, urns: [URN], count: 1, tries: 5 });
  assert.deepEqual(handled.map((one) => [one.id, one.attempts, one.data]), [[id, 2, DATA]]);
  await x.holds(x.queue, 0);
});

exchange("a copy of ours and one of the peer's are the same message", async (x) => {
  const copies: unknown[] = [];
  for (const side of ["ours", "theirs"]) {
    await x.peer.publish({ queue: x.queue, job: URN, data: DATA, traceId: TRACE });
    if (side === "ours") await weWork(x, { fail: true });
    else await peerFails(x, 3);
    const [copy] = await x.fixture.take();
    const { attempts } = JSON.parse(nativeText(copy!));
    const { "bq-attempts": property, "bq-job": job } = copy!.properties;
    copies.push({ attempts, property, job });
  }
  assert.deepEqual(copies[0], { attempts: 1, property: "1", job: URN });
  assert.deepEqual(copies[1], copies[0]);
});
