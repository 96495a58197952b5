/**
 * The count of crashes in the properties of the subscription.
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

const PROGRAM = fileURLToPath(new URL("../programs/mortal.ts", import.meta.url));

/** The worker gives its notes two seconds, and less than one at a stop. Here those timeouts are long, so that no speed decides. */
const PATIENT_CLOCK = {
  ...systemClock,
  sleep: (ms: number, signal?: AbortSignal): Promise<void> =>
    systemClock.sleep(
      ms === 2_000 || (Number.isInteger(ms) && ms >= 200 && ms < 1_000) ? 20_000 : ms,
      signal,
    ),
};

function pathOf({ queue }: Fixture): string {
  return `${topicPath(queue)}/subscription/babelqueue/properties`;
}

async function propertiesOf(fixture: Fixture): Promise<Record<string, string>> {
  return JSON.parse(await callAdminApi(fixture.place, "GET", pathOf(fixture)) || "{}");
}

for (const type of ["Shared", "KeyShared"]) {
  it(`${type}: only the message that kills its workers is dead-lettered`, async (fixture) => {
    await fixture.createSubscription();
    const { bq } = fixture.client();
    await bq.publishMany(
      Array.from({ length: 12 }, (_, n) => ({ message: SAMPLE_URN, data: { n }, key: `${n}` })),
    );
    let [said, crashes] = ["", 0];
    for (let isDead = true; isDead; crashes += Number(isDead)) {
      // Up to three crashes make five suspects, two end a group, and two show the cause.
      assert.ok(crashes <= 7, "the loop goes on");
      const args = ["run", "-A", "--no-check", PROGRAM, fixture.place.url, fixture.queue, type];
      const child = spawn(platformPath("deno")!, args, { stdio: ["pipe", "pipe", "inherit"] });
      child.stdin.on("error", () => {});
      child.stdout.on("data", (text) => said += text);
      let hasEnded = false;
      const ended = once(child, "close").finally(() => hasEnded = true);
      await eventually(async () => hasEnded || await fixture.size() === 0).finally(() =>
        child.stdin.end()
      );
      isDead = (await ended)[0] !== 0;
    }
    assert.ok(crashes >= 3);
    assert.equal(new Set(said.match(/\d+/g)).size, 11);
    const records = await Array.fromAsync(bq.peek(fixture.dead));
    assert.equal(records.length, 1);
    assert.match(new TextDecoder().decode(records[0]!.body), /"n":3\b.*never settled/);
    const left = Object.keys(await propertiesOf(fixture));
    assert.deepEqual(left.filter((key) => key.startsWith("bq-crashes.")), []);
  }, platformPath("deno") === null);
}

/** Lets a new worker receive three messages and work on them. Returns their crashes. */
async function shift(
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
  const properties = await propertiesOf(fixture);
  await subscription.close();
  await eventually(async () => {
    const stats = JSON.parse(
      await callAdminApi(fixture.place, "GET", `${topicPath(fixture.queue)}/stats`),
    );
    assert.deepEqual(stats.subscriptions.babelqueue.consumers, []);
  });
  // A dead worker leaves the properties as they were.
  if (end === "dies") await callAdminApi(fixture.place, "PUT", pathOf(fixture), properties);
  return deliveries.map(({ crashes = 0 }) => crashes);
}

async function publishSix(fixture: Fixture): Promise<void> {
  await fixture.createSubscription();
  await fixture.client().bq.publishMany(
    Array.from({ length: 6 }, (_, n) => ({ message: SAMPLE_URN, data: { n } })),
  );
}

it("two crashes make a suspect, and only a crash while it runs alone raises its count", async (fixture) => {
  await publishSix(fixture);
  await shift(fixture, "dies");
  assert.deepEqual(await shift(fixture, "dies"), [0, 0, 0]);
  assert.deepEqual(await shift(fixture, "stops"), [1, 1, 1]);
  await shift(fixture, "dies", async (subscription, [first, second]) => {
    await subscription.runsAlone!(first!);
    await Promise.all(subscription.settle([{
      delivery: first!,
      settlement: { kind: "return", unstarted: true },
    }]));
    await subscription.runsAlone!(second!);
  });
  assert.deepEqual(await shift(fixture, "stops"), [1, 2, 1]);
});

it("two crashes with different messages make no suspect", async (fixture) => {
  await publishSix(fixture);
  await shift(fixture, "dies");
  await shift(fixture, "dies", async (subscription, deliveries) => {
    await Promise.all(
      subscription.settle(
        deliveries.map((delivery) => ({ delivery, settlement: { kind: "ack" } })),
      ),
    );
    await fixture.holds(fixture.queue, 3);
    await subscription.receive(3, 30_000);
  });
  assert.deepEqual(await shift(fixture, "stops"), [0, 0, 0]);
});

it("a worker that stops leaves no evidence of a crash, and foreign properties stay", async (fixture) => {
  await fixture.createSubscription();
  await callAdminApi(fixture.place, "PUT", pathOf(fixture), { owner: "billing" });
  const { bq } = fixture.client({ deadLetter: true, clock: PATIENT_CLOCK });
  void bq.handle(SAMPLE_URN, () => {}).run();
  await eventually(async () => assert.equal(Object.keys(await propertiesOf(fixture)).length, 2));
  await bq.close();
  assert.deepEqual(await propertiesOf(fixture), { owner: "billing" });
});

it("a stop repeats a write that overlaps another, and keeps what the other wrote", async (fixture) => {
  await fixture.createSubscription();
  const { bq } = fixture.client({ deadLetter: true, clock: PATIENT_CLOCK });
  void bq.handle(SAMPLE_URN, () => {}).run();
  await eventually(async () => assert.equal(Object.keys(await propertiesOf(fixture)).length, 1));
  const ofRival = JSON.stringify({ ...await propertiesOf(fixture), owner: "billing" });
  // A real overlap cannot be timed, so the worker's first three writes are replaced by the rival's.
  const realFetch = globalThis.fetch;
  let overlaps = 0;
  globalThis.fetch = async (url, init) => {
    const isWrite = init?.method === "PUT" && String(url).endsWith(pathOf(fixture));
    if (!isWrite || ++overlaps > 3) return await realFetch(url, init);
    await (await realFetch(url, { ...init, body: ofRival })).text();
    return new Response("BadVersionException", { status: 500 });
  };
  await bq.close().finally(() => globalThis.fetch = realFetch);
  assert.deepEqual(await propertiesOf(fixture), { owner: "billing" });
});

/** A worker on `KeyShared` with an admin API behind a proxy. Its handlers end when it is told to stop. */
async function slowWorker(fixture: Fixture, delayMs: number) {
  const proxy = await startProxy(Number(new URL(fixture.place.url).port));
  fixture.onClose(() => proxy.close());
  proxy.delay(delayMs);
  const { bq, seen } = fixture.client({ deadLetter: true, concurrency: 20 }, {
    subscriptionType: "KeyShared",
    adminUrl: `http://127.0.0.1:${proxy.port}`,
  });
  const stopping = Promise.withResolvers<void>();
  let starts = 0;
  void bq.handle(SAMPLE_URN, () => (starts++, stopping.promise)).run();
  const close = (): Promise<void> => {
    const closed = bq.close();
    stopping.resolve();
    return closed;
  };
  return { proxy, seen, close, starts: () => starts };
}

it("a stop waits for an admin API that is slow, and leaves no name", async (fixture) => {
  await publishSix(fixture);
  const worker = await slowWorker(fixture, 0);
  await eventually(async () => assert.equal(Object.keys(await propertiesOf(fixture)).length, 1));
  worker.proxy.delay(1_000);
  await worker.close();
  assert.deepEqual(await propertiesOf(fixture), {});
});

it("a stop that cannot remove its name warns, and makes no suspect of waiting messages", async (fixture) => {
  await fixture.createSubscription();
  await fixture.client().bq.publishMany(
    Array.from({ length: 20 }, (_, n) => ({ message: SAMPLE_URN, data: { n }, key: `${n % 2}` })),
  );
  await callAdminApi(fixture.place, "PUT", pathOf(fixture), { "bq-worker.bq-earlier-1-": "20" });
  const worker = await slowWorker(fixture, 350);
  await eventually(async () =>
    worker.starts() === 2 && /bq-inherited/.test(Object.keys(await propertiesOf(fixture)).join())
  );
  worker.proxy.refuse();
  await worker.close();
  assert.ok(
    worker.seen.of("warning").some(({ message }) => /may be counted as a crash/.test(message)),
  );
  const { bq, seen } = fixture.client({ deadLetter: true, concurrency: 20 }, {
    subscriptionType: "KeyShared",
  });
  void bq.handle(SAMPLE_URN, () => {}).run();
  await fixture.holds(fixture.queue, 0);
  assert.deepEqual(seen.of("warning").filter(({ code }) => code === "suspect"), []);
});

it("a worker without the HTTP interface warns once of crashes and of the order, and works", async (fixture) => {
  const refusing = createServer((_, response) => void response.writeHead(403).end());
  await once(refusing.listen(0, "127.0.0.1"), "listening");
  fixture.onClose(() => new Promise<void>((resolve) => refusing.close(() => resolve())));
  const adminUrl = `http://127.0.0.1:${(refusing.address() as { port: number }).port}`;
  await fixture.createSubscription();
  await fixture.client().bq.publishMany(
    [0, 1, 2].map((n) => ({ message: SAMPLE_URN, data: { n } })),
  );
  const { bq, seen } = fixture.client({ deadLetter: true }, { adminUrl });
  bq.handle(SAMPLE_URN, () => {});
  for (const _ of [0, 1, 2]) {
    assert.equal((await bq.consume({ maxMessages: 1, waitMs: 30_000 })).handled, 1);
  }
  const limits = seen.of("warning").filter(({ code }) => code === "promiseLimited");
  assert.equal(limits.length, 2);
  assert.match(limits[0]!.message, /will be redelivered indefinitely/);
  assert.match(limits[1]!.message, /may overtake requeued messages.*403/);
});

for (const status of [401, 404]) {
  it(`a worker enters its name when the admin API stops answering ${status}`, async (fixture) => {
    const refusing = createServer((_, response) =>
      response.writeHead(status, { connection: "close" }).end()
    );
    await once(refusing.listen(0, "127.0.0.1"), "listening");
    const port = Number(new URL(fixture.place.url).port);
    await withFront(port, async (front) => {
      let skippedMs = 0;
      const clock = { ...PATIENT_CLOCK, elapsed: () => systemClock.elapsed() + skippedMs };
      const transport = await fixture.transport({ adminUrl: `http://127.0.0.1:${front.port}` }, {
        clock,
      });
      front.to = (refusing.address() as { port: number }).port;
      const subscription = await transport.subscribe(fixture.queue, {
        keepsOrder: true,
        prefetch: 1,
        concurrency: 1,
        deadLetterQueue: fixture.dead,
        receiving: new AbortController().signal,
        lost: () => {},
      });
      await subscription.receive(1, 0);
      assert.deepEqual(await propertiesOf(fixture), {});
      front.to = port;
      skippedMs = 10_000;
      await fixture.client().bq.publish(SAMPLE_URN, {});
      await subscription.receive(1, 30_000);
      await eventually(async () =>
        assert.match(Object.keys(await propertiesOf(fixture)).join(), /^bq-worker\./)
      );
      await subscription.close();
    }).finally(() => refusing.close());
  });
}
