/**
 * A `Key_Shared` subscription on which the broker stops delivering, or delivers twice. Both take a race inside the broker.
 * So these tests add the symptoms of a stop to the statistics of a healthy subscription, and reset its cursor for a repeat.
 *
 * @module
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, IS_SHORT_RUN } from "../../../fixtures/harness.ts";
import type { Fixture } from "../fixture.ts";
import { callAdminApi, topicPath } from "../peer.ts";
import { it } from "../shared_broker.ts";

const STUCK = { msgBacklog: 113, msgInReplay: 113 };

/** Starts a server in the place of the admin API, and returns its URL. */
async function serve(
  fixture: Fixture,
  answer: (request: IncomingMessage, response: ServerResponse) => unknown,
): Promise<string> {
  const answers: unknown[] = [];
  const server = createServer((request, response) => answers.push(answer(request, response)));
  await once(server.listen(0, "127.0.0.1"), "listening");
  fixture.onClose(async () => {
    await new Promise((resolve) => server.close(resolve));
    await Promise.all(answers);
  });
  return `http://127.0.0.1:${(server.address() as { port: number }).port}`;
}

/** Runs a worker that reads changed statistics. `change` gets the number of the reading. */
async function watching(fixture: Fixture, change: (reading: number) => object) {
  const read = { times: 0, consumers: new Set<string>() };
  const forward = async (request: IncomingMessage, response: ServerResponse) => {
    const answer = await fetch(fixture.place.adminUrl + request.url);
    const body = await answer.json().catch(() => ({}));
    const own = body?.subscriptions?.babelqueue;
    for (const { consumerName } of own?.consumers ?? []) read.consumers.add(consumerName);
    if (own && read.consumers.size < 2) Object.assign(own, change(++read.times));
    response.writeHead(answer.status).end(JSON.stringify(body));
  };
  const { bq, seen } = fixture.client({ deadLetter: false, prefetch: 2 }, {
    adminUrl: await serve(fixture, forward),
    subscriptionType: "KeyShared",
    keepAliveMs: 2_000,
  });
  void bq.handle(SAMPLE_URN, () => {}).run();
  const warnings = () =>
    seen.of("warning").filter(({ message }) => message.includes("has stopped delivering"));
  return { seen, read, warnings };
}

it("a worker subscribes again when the broker holds messages back", async (fixture) => {
  const { seen, read, warnings } = await watching(fixture, () => STUCK);
  await eventually(() => read.consumers.size === 2);
  await fixture.send(SAMPLE_BODY, { key: "one" });
  await seen.waitFor("handled");
  assert.deepEqual([warnings().length, seen.of("disconnected")], [1, []]);
});

it("a worker that may not read the statistics warns once that it would miss a stop", async (fixture) => {
  let refusals = 0;
  const adminUrl = await serve(fixture, (_, response) => {
    refusals++;
    response.writeHead(403).end();
  });
  const { bq, seen } = fixture.client({ deadLetter: false, prefetch: 2 }, {
    adminUrl,
    subscriptionType: "KeyShared",
    keepAliveMs: 2_000,
  });
  void bq.handle(SAMPLE_URN, () => {}).run();
  const warnings = () =>
    seen.of("warning").filter(({ exception }) => exception === "pulsarStuckKeys");
  await eventually(() => warnings().length > 0);
  const before = refusals;
  await eventually(() => refusals > before + 3);
  await fixture.send(SAMPLE_BODY, { key: "one" });
  await seen.waitFor("handled");
  assert.equal(warnings().length, 1);
  assert.match(warnings()[0]!.message, /until the next publish.*403/);
});

const HEALTHY: Record<string, (reading: number) => object> = {
  "a running handler": () => ({ unackedMessages: 1 }),
  "a consumer without permits": () => ({ consumers: [{ availablePermits: 0 }] }),
  "their turn in a slow delivery": (reading) => ({ msgOutCounter: reading }),
};

for (const [cause, change] of Object.entries(HEALTHY)) {
  it(`messages that wait for ${cause} are not stuck`, async (fixture) => {
    const { read, warnings } = await watching(fixture, (at) => ({ ...STUCK, ...change(at) }));
    await eventually(() => read.times >= 10 || warnings().length > 0);
    assert.deepEqual(warnings(), []);
  }, IS_SHORT_RUN);
}

it("a message that the broker sends twice runs twice, with a warning", async (fixture) => {
  // It keeps the acknowledged messages on the topic.
  await fixture.createSubscription("other");
  const { bq, seen } = fixture.client({ prefetch: 2 }, { subscriptionType: "KeyShared" });
  const warnings = () =>
    seen.of("warning").filter(({ exception }) => exception === "pulsarRepeats");
  for (const key of ["one", "one", "two"]) await fixture.send(SAMPLE_BODY, { key });
  void bq.handle(SAMPLE_URN, () => {}).run();
  await eventually(() => seen.of("handled").length === 3);
  await fixture.holds(fixture.queue, 0);
  assert.deepEqual(warnings(), []);
  const subscription = `${topicPath(fixture.queue)}/subscription/babelqueue`;
  await callAdminApi(fixture.place, "POST", `${subscription}/resetcursor/1`);
  await eventually(() => seen.of("handled").length === 6);
  assert.equal(warnings().length, 1);
});
