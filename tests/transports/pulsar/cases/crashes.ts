/**
 * Tests how workers find a message that crashes them
 * (`transports/pulsar/receiving/crash_notes.ts`).
 *
 * A worker _registers_ its name in the subscription's properties, so a name without a consumer
 * means a crash. The next worker lists the redelivered messages as _inherited_. If that worker
 * crashes too, they become _suspects_, each of which runs alone. A delivery's _crash count_ is 0
 * for a normal message, and for a suspect 1 plus its crashes while running alone.
 *
 * @module
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { fileURLToPath } from "node:url";
import { systemClock } from "@bq/core/codec";
import type { Delivery, Subscription } from "@bq/core/transport";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { startProxy } from "../../../fixtures/brokers/mod.ts";
import { withFront } from "../../../fixtures/front.ts";
import { eventually, platformPath } from "../../../fixtures/harness.ts";
import type { Fixture } from "../fixture.ts";
import { callAdminApi, topicPath } from "../peer.ts";
import { it } from "../shared_broker.ts";

const CRASHING_WORKER = fileURLToPath(new URL("../programs/crashing_worker.ts", import.meta.url));

/**
 * A worker waits 2 s for the properties, and 600 ms or 200 ms while it closes. This clock extends
 * those timeouts to 20 s, so that the results do not depend on the machine's speed.
 */
const PATIENT_CLOCK = {
  ...systemClock,
  sleep: (ms: number, signal?: AbortSignal): Promise<void> =>
    systemClock.sleep(
      ms === 2_000 || (Number.isInteger(ms) && ms >= 200 && ms < 1_000) ? 20_000 : ms,
      signal,
    ),
};

function propertiesPath({ queue }: Fixture): string {
  return `${topicPath(queue)}/subscription/babelqueue/properties`;
}

async function readProperties(fixture: Fixture): Promise<Record<string, string>> {
  return JSON.parse(await callAdminApi(fixture.place, "GET", propertiesPath(fixture)) || "{}");
}

for (const type of ["Shared", "KeyShared"]) {
  it(`${type}: only the message that kills its workers is dead-lettered`, async (fixture) => {
    await fixture.createSubscription();
    const { bq } = fixture.client();
    await bq.publishMany(
      Array.from({ length: 12 }, (_, n) => ({ message: SAMPLE_URN, data: { n }, key: `${n}` })),
    );

    let output = "";
    let crashes = 0;
    // Replace each worker that crashes, until one drains the queue and exits normally.
    while (true) {
      // Up to three crashes create five suspects, two stop a group of them, and two show the cause.
      assert.ok(crashes <= 7, `${crashes} workers have crashed, and the queue is not drained`);
      const args = [
        "run",
        "-A",
        "--no-check",
        CRASHING_WORKER,
        fixture.place.url,
        fixture.queue,
        type,
      ];
      const child = spawn(platformPath("deno")!, args, { stdio: ["pipe", "pipe", "inherit"] });
      child.stdin.on("error", () => {});
      child.stdout.on("data", (text) => output += text);
      let hasExited = false;
      const exited = once(child, "close").finally(() => hasExited = true);
      await eventually(async () => hasExited || await fixture.size() === 0).finally(() =>
        child.stdin.end()
      );
      const [exitCode] = await exited;
      if (exitCode === 0) break;
      crashes++;
    }

    assert.ok(crashes >= 3, `only ${crashes} workers crashed`);
    // The workers print each of the 12 numbers except 3, which kills them.
    assert.equal(new Set(output.match(/\d+/g)).size, 11);
    const records = await Array.fromAsync(bq.peek(fixture.dead));
    assert.equal(records.length, 1);
    assert.match(new TextDecoder().decode(records[0]!.body), /"n":3\b.*never settled/);
    const propertyNames = Object.keys(await readProperties(fixture));
    assert.deepEqual(propertyNames.filter((key) => key.startsWith("bq-crashes.")), []);
  }, platformPath("deno") === null);
}

/**
 * Simulates a worker that receives three messages, runs `work`, and then dies or stops cleanly.
 * Returns the crash count with which each message was delivered.
 */
async function runWorker(
  fixture: Fixture,
  end: "dies" | "stops",
  work?: (subscription: Subscription, deliveries: readonly Delivery[]) => Promise<unknown>,
): Promise<number[]> {
  const transport = await fixture.transport({}, { clock: PATIENT_CLOCK });
  const options = {
    prefetch: 3,
    concurrency: 3,
    keepsOrder: true,
    deadLetterQueue: fixture.dead,
    receiving: new AbortController().signal,
    lost: () => {},
  };
  const subscription = await transport.subscribe(fixture.queue, options);
  const deliveries: Delivery[] = [];
  while (deliveries.length < 3) {
    deliveries.push(...await subscription.receive(3 - deliveries.length, 1_000));
  }
  await work?.(subscription, deliveries);
  const properties = await readProperties(fixture);
  await subscription.close();
  await eventually(async () => {
    const stats = JSON.parse(
      await callAdminApi(fixture.place, "GET", `${topicPath(fixture.queue)}/stats`),
    );
    assert.deepEqual(stats.subscriptions.babelqueue.consumers, []);
  });
  // A dead worker cannot unregister, so undo what `close()` has written.
  if (end === "dies") await callAdminApi(fixture.place, "PUT", propertiesPath(fixture), properties);
  return deliveries.map(({ crashes = 0 }) => crashes);
}

async function publishSix(fixture: Fixture): Promise<void> {
  await fixture.createSubscription();
  await fixture.client().bq.publishMany(
    Array.from({ length: 6 }, (_, n) => ({ message: SAMPLE_URN, data: { n } })),
  );
}

it("a message becomes a suspect after two crashes, and its count rises only if it crashes while running alone", async (fixture) => {
  await publishSix(fixture);
  await runWorker(fixture, "dies");
  assert.deepEqual(await runWorker(fixture, "dies"), [0, 0, 0]);
  assert.deepEqual(await runWorker(fixture, "stops"), [1, 1, 1]);

  // The first suspect is requeued before it starts, and the worker dies during the second.
  await runWorker(fixture, "dies", async (subscription, [first, second]) => {
    await subscription.runsAlone!(first!);
    await Promise.all(subscription.settle([{
      delivery: first!,
      settlement: { kind: "return", unstarted: true },
    }]));
    await subscription.runsAlone!(second!);
  });
  assert.deepEqual(await runWorker(fixture, "stops"), [1, 2, 1]);
});

it("two crashes that involve different messages create no suspect", async (fixture) => {
  await publishSix(fixture);
  await runWorker(fixture, "dies");
  // This worker acknowledges the inherited messages, and dies after it has received later ones.
  await runWorker(fixture, "dies", async (subscription, deliveries) => {
    await Promise.all(
      subscription.settle(
        deliveries.map((delivery) => ({ delivery, settlement: { kind: "ack" } })),
      ),
    );
    await fixture.holds(fixture.queue, 3);
    await subscription.receive(3, 30_000);
  });
  assert.deepEqual(await runWorker(fixture, "stops"), [0, 0, 0]);
});

it("close() unregisters the worker, and keeps the properties of other applications", async (fixture) => {
  await fixture.createSubscription();
  await callAdminApi(fixture.place, "PUT", propertiesPath(fixture), { owner: "billing" });
  const { bq } = fixture.client({ deadLetter: true, clock: PATIENT_CLOCK });
  void bq.handle(SAMPLE_URN, () => {}).run();
  // Wait for the worker's registration, which is the second property.
  await eventually(async () => assert.equal(Object.keys(await readProperties(fixture)).length, 2));
  await bq.close();
  assert.deepEqual(await readProperties(fixture), { owner: "billing" });
});

it("close() retries a write that overlaps a rival's write, and keeps the rival's property", async (fixture) => {
  await fixture.createSubscription();
  const { bq } = fixture.client({ deadLetter: true, clock: PATIENT_CLOCK });
  void bq.handle(SAMPLE_URN, () => {}).run();
  await eventually(async () => assert.equal(Object.keys(await readProperties(fixture)).length, 1));
  const rivalProperties = JSON.stringify({ ...await readProperties(fixture), owner: "billing" });
  // A real overlap cannot be timed, so the worker's first three writes are replaced by the rival's.
  const realFetch = globalThis.fetch;
  let writes = 0;
  globalThis.fetch = async (url, init) => {
    const isWrite = init?.method === "PUT" && String(url).endsWith(propertiesPath(fixture));
    if (isWrite) writes++;
    if (!isWrite || writes > 3) return await realFetch(url, init);
    await (await realFetch(url, { ...init, body: rivalProperties })).text();
    return new Response("BadVersionException", { status: 500 });
  };
  await bq.close().finally(() => globalThis.fetch = realFetch);
  assert.deepEqual(await readProperties(fixture), { owner: "billing" });
});

/**
 * Starts a `KeyShared` worker that reaches the admin API through a proxy, which adds `delayMs`.
 * Its handlers block until `close()` is called.
 */
async function startProxiedWorker(fixture: Fixture, delayMs: number) {
  const proxy = await startProxy(Number(new URL(fixture.place.url).port));
  fixture.onClose(() => proxy.close());
  proxy.delay(delayMs);
  const { bq, seen } = fixture.client({ deadLetter: true, concurrency: 20 }, {
    subscriptionType: "KeyShared",
    adminUrl: `http://127.0.0.1:${proxy.port}`,
  });
  const stopping = Promise.withResolvers<void>();
  let starts = 0;
  void bq.handle(SAMPLE_URN, () => {
    starts++;
    return stopping.promise;
  }).run();
  const close = (): Promise<void> => {
    const closed = bq.close();
    stopping.resolve();
    return closed;
  };
  return { proxy, seen, close, starts: () => starts };
}

it("close() waits for a slow admin API to unregister the worker", async (fixture) => {
  await publishSix(fixture);
  const worker = await startProxiedWorker(fixture, 0);
  await eventually(async () => assert.equal(Object.keys(await readProperties(fixture)).length, 1));
  worker.proxy.delay(1_000);
  await worker.close();
  assert.deepEqual(await readProperties(fixture), {});
});

it("if close() cannot unregister the worker, it warns, and the waiting messages do not become suspects", async (fixture) => {
  await fixture.createSubscription();
  await fixture.client().bq.publishMany(
    Array.from({ length: 20 }, (_, n) => ({ message: SAMPLE_URN, data: { n }, key: `${n % 2}` })),
  );
  // This registration has no consumer, so it looks like a dead worker with a concurrency of 20.
  await callAdminApi(fixture.place, "PUT", propertiesPath(fixture), {
    "bq-worker.bq-earlier-1-": "20",
  });
  // A read that takes over 300 ms is slow. The worker then lists only the first message of each of
  // the two keys as inherited.
  const worker = await startProxiedWorker(fixture, 350);
  await eventually(async () =>
    worker.starts() === 2 && /bq-inherited/.test(Object.keys(await readProperties(fixture)).join())
  );

  worker.proxy.refuse();
  await worker.close();
  const warnings = worker.seen.of("warning").map(({ message }) => message);
  assert.match(warnings.join("\n"), /may be counted as a crash/);

  // The next worker finds the leftover registration.
  const { bq, seen } = fixture.client({ deadLetter: true, concurrency: 20 }, {
    subscriptionType: "KeyShared",
  });
  void bq.handle(SAMPLE_URN, () => {}).run();
  await fixture.holds(fixture.queue, 0);
  assert.deepEqual(seen.of("warning").filter(({ code }) => code === "suspect"), []);
});

it("if the admin API denies access, a worker handles messages, and warns once each about crash loops and ordering", async (fixture) => {
  const refusingServer = createServer((_, response) => void response.writeHead(403).end());
  await once(refusingServer.listen(0, "127.0.0.1"), "listening");
  fixture.onClose(() => new Promise<void>((resolve) => refusingServer.close(() => resolve())));
  const adminUrl = `http://127.0.0.1:${(refusingServer.address() as { port: number }).port}`;
  await fixture.createSubscription();
  await fixture.client().bq.publishMany(
    [0, 1, 2].map((n) => ({ message: SAMPLE_URN, data: { n } })),
  );
  const { bq, seen } = fixture.client({ deadLetter: true }, { adminUrl });
  bq.handle(SAMPLE_URN, () => {});
  for (const _ of [0, 1, 2]) {
    assert.equal((await bq.consume({ maxMessages: 1, waitMs: 30_000 })).handled, 1);
  }
  const warnings = seen.of("warning").filter(({ code }) => code === "promiseLimited");
  assert.equal(warnings.length, 2);
  assert.match(warnings[0]!.message, /will be redelivered indefinitely/);
  assert.match(warnings[1]!.message, /may overtake requeued messages.*403/);
});

for (const status of [401, 404]) {
  it(`a worker registers once the admin API no longer answers ${status}`, async (fixture) => {
    const refusingServer = createServer((_, response) =>
      response.writeHead(status, { connection: "close" }).end()
    );
    await once(refusingServer.listen(0, "127.0.0.1"), "listening");
    const port = Number(new URL(fixture.place.url).port);
    await withFront(port, async (front) => {
      let skippedMs = 0;
      const clock = { ...PATIENT_CLOCK, elapsed: () => systemClock.elapsed() + skippedMs };
      const transport = await fixture.transport({ adminUrl: `http://127.0.0.1:${front.port}` }, {
        clock,
      });
      front.to = (refusingServer.address() as { port: number }).port;
      const subscription = await transport.subscribe(fixture.queue, {
        keepsOrder: true,
        prefetch: 1,
        concurrency: 1,
        deadLetterQueue: fixture.dead,
        receiving: new AbortController().signal,
        lost: () => {},
      });
      await subscription.receive(1, 0);
      assert.deepEqual(await readProperties(fixture), {});

      // The admin API recovers. A message that arrives 10 s after the failure triggers a retry.
      front.to = port;
      skippedMs = 10_000;
      await fixture.client().bq.publish(SAMPLE_URN, {});
      await subscription.receive(1, 30_000);
      await eventually(async () =>
        assert.match(Object.keys(await readProperties(fixture)).join(), /^bq-worker\./)
      );
      await subscription.close();
    }).finally(() => refusingServer.close());
  });
}
