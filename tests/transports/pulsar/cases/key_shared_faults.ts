/**
 * Tests a `Key_Shared` subscription on which the broker stops delivering (it is _stuck_), or
 * delivers twice (`stuck_keys.ts` and `repeats.ts` in `transports/pulsar/receiving`).
 *
 * Both faults need a race inside the broker. So these tests alter the statistics of a healthy
 * subscription to make it look stuck, and reset its cursor to cause duplicates.
 *
 * `programs/native.ts` also runs these tests with the native client.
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

/** The whole backlog waits in the broker's replay queue. */
const STUCK_STATS = { msgBacklog: 113, msgInReplay: 113 };

/** Starts a server that stands in for the admin API, and returns its URL. */
async function startFakeAdminApi(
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

/**
 * Starts a worker whose subscription statistics are overridden by `change`, which gets the number
 * of the reading. The overrides stop when a second consumer shows that the worker has resubscribed.
 */
async function startWorkerWithStats(fixture: Fixture, change: (reading: number) => object) {
  const observed = { readings: 0, consumers: new Set<string>() };
  const forward = async (request: IncomingMessage, response: ServerResponse) => {
    const answer = await fetch(fixture.place.adminUrl + request.url);
    const body = await answer.json().catch(() => ({}));
    const stats = body?.subscriptions?.babelqueue;
    for (const { consumerName } of stats?.consumers ?? []) observed.consumers.add(consumerName);
    if (stats && observed.consumers.size < 2) {
      observed.readings++;
      Object.assign(stats, change(observed.readings));
    }
    response.writeHead(answer.status).end(JSON.stringify(body));
  };
  const { bq, seen } = fixture.client({ deadLetter: false, prefetch: 2 }, {
    adminUrl: await startFakeAdminApi(fixture, forward),
    subscriptionType: "KeyShared",
    keepAliveMs: 2_000,
  });
  void bq.handle(SAMPLE_URN, () => {}).run();
  const warnings = () =>
    seen.of("warning").filter(({ message }) => message.includes("has stopped delivering"));
  return { seen, observed, warnings };
}

it("a worker on a stuck subscription warns once and resubscribes, without reporting a disconnect", async (fixture) => {
  const { seen, observed, warnings } = await startWorkerWithStats(fixture, () => STUCK_STATS);
  await eventually(() => observed.consumers.size === 2);
  await fixture.send(SAMPLE_BODY, { key: "one" });
  await seen.waitFor("handled");
  assert.equal(warnings().length, 1);
  assert.deepEqual(seen.of("disconnected"), []);
});

it("a worker that may not read the statistics warns once that it cannot detect a stuck subscription", async (fixture) => {
  let refusals = 0;
  const adminUrl = await startFakeAdminApi(fixture, (_, response) => {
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

  // Further refusals neither repeat the warning nor stop the worker.
  const refusalsAtWarning = refusals;
  await eventually(() => refusals > refusalsAtWarning + 3);
  await fixture.send(SAMPLE_BODY, { key: "one" });
  await seen.waitFor("handled");
  assert.equal(warnings().length, 1);
  assert.match(warnings()[0]!.message, /until the next publish.*403/);
});

/** Statistics that explain why messages wait although the broker is healthy. */
const HEALTHY_WAITS: readonly { cause: string; change: (reading: number) => object }[] = [
  { cause: "a handler is running", change: () => ({ unackedMessages: 1 }) },
  { cause: "a consumer has no permits", change: () => ({ consumers: [{ availablePermits: 0 }] }) },
  { cause: "the broker delivers slowly", change: (reading) => ({ msgOutCounter: reading }) },
];

for (const { cause, change } of HEALTHY_WAITS) {
  it(`a worker does not report a stuck subscription while ${cause}`, async (fixture) => {
    const { observed, warnings } = await startWorkerWithStats(
      fixture,
      (reading) => ({ ...STUCK_STATS, ...change(reading) }),
    );
    // Two consecutive checks are enough for a warning, so ten readings leave a margin.
    await eventually(() => observed.readings >= 10 || warnings().length > 0);
    assert.deepEqual(warnings(), []);
  }, IS_SHORT_RUN);
}

it("a message that the broker sends twice runs twice, with a warning", async (fixture) => {
  // A second subscription keeps the acknowledged messages on the topic.
  await fixture.createSubscription("other");
  const { bq, seen } = fixture.client({ prefetch: 2 }, { subscriptionType: "KeyShared" });
  const warnings = () =>
    seen.of("warning").filter(({ exception }) => exception === "pulsarRepeats");
  for (const key of ["one", "one", "two"]) await fixture.send(SAMPLE_BODY, { key });
  void bq.handle(SAMPLE_URN, () => {}).run();
  await eventually(() => seen.of("handled").length === 3);
  await fixture.holds(fixture.queue, 0);
  assert.deepEqual(warnings(), []);

  // Rewind the cursor, so that the broker sends all three messages again.
  const subscription = `${topicPath(fixture.queue)}/subscription/babelqueue`;
  await callAdminApi(fixture.place, "POST", `${subscription}/resetcursor/1`);
  await eventually(() => seen.of("handled").length === 6);
  assert.equal(warnings().length, 1);
});
