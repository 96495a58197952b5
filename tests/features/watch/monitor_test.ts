/**
 * The probes and the metrics of a worker.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { ConnectionError, monitor } from "@bq/core";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import { absentPromtool } from "../../fixtures/brokers/promtool.ts";
import { shell } from "../../fixtures/brokers/shell.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { hangForever, ScriptedTransport } from "../../runtime/scripted.ts";

const ignore = await absentPromtool();

async function ask(fetch: (request: Request) => Promise<Response>, path: string, method = "GET") {
  const response = await fetch(new Request(`http://localhost${path}`, { method }));
  return [response.status, await response.text()] as const;
}

test("a broker that is down fails /ready with the reasons, and not /live", () =>
  withClient({ transport: new ScriptedTransport(), deadLetter: true }, async (fixture) => {
    const { bq, transport, clock } = fixture;
    const fetch = monitor(bq);
    const probes = async () => [await ask(fetch, "/live"), await ask(fetch, "/ops/ready")];
    const OK = [200, "ok\n"];
    assert.deepEqual(await probes(), [OK, OK]);
    transport.script = { open: () => Promise.reject(new ConnectionError("refused")) };
    const run = bq.handle(URN, () => {}).run();
    await clock.advance(0);
    assert.deepEqual(await probes(), [OK, [
      503,
      "the connection to 'scripted' is down: refused\nthe worker for 'shop' has not subscribed yet\n",
    ]]);
    transport.script = {};
    await clock.advance(1_000);
    assert.deepEqual(await probes(), [OK, OK]);

    // The second receive hangs, so the worker is between two backoffs.
    const answers = [Promise.reject(new Error("channel gone")), hangForever<never>()];
    answers[0]!.catch(() => {});
    transport.script = { receive: () => answers.shift() };
    await clock.advance(5_000);
    assert.deepEqual(await probes(), [OK, [
      503,
      "the worker for 'shop' is backing off: channel gone\n",
    ]]);
    await clock.advance(60_000);
    assert.deepEqual(await probes(), [OK, OK]);

    transport.script = {
      receive: () => Promise.reject(new ConnectionError("denied", { fatal: true })),
    };
    await assert.rejects(advanceUntilSettled(run, clock));
    const DEAD = [503, "the worker for 'shop' has stopped: denied\n"];
    assert.deepEqual(await probes(), [DEAD, DEAD]);
    transport.script = {};
    void bq.run();
    await clock.advance(0);
    assert.deepEqual(await probes(), [OK, OK]);
  }));

test("a worker that stops is not ready, and stays live until it is closed", () =>
  withClient({ deadLetter: true }, async ({ bq, clock }) => {
    const fetch = monitor(bq);
    const busy = Promise.withResolvers<void>();
    await bq.handle(URN, () => busy.promise).publish(URN, {});
    void bq.run();
    await clock.advance(0);
    const closed = bq.close();
    assert.deepEqual(await ask(fetch, "/ready"), [503, "the client is stopping\n"]);
    assert.deepEqual(await ask(fetch, "/live"), [200, "ok\n"]);
    busy.resolve();
    await advanceUntilSettled(closed, clock);
    assert.deepEqual(await ask(fetch, "/live"), [503, "the client is closed\n"]);
    assert.equal((await ask(fetch, "/alive"))[0], 404);
    assert.equal((await ask(fetch, "/live", "POST"))[0], 405);
    assert.throws(
      () => monitor(bq, { queues: "shop" as never }),
      /'queues'.*an array of queue names/,
    );
  }));

/** The metrics after a handled, a failed, a poison and 150 unknown messages, on a queue with an awkward name. */
async function metricsOfShop(): Promise<string> {
  let text = "";
  const options = { queue: 'sh"o\\p', deadLetter: true, maxAttempts: 1 };
  await withClient(options, async ({ bq, clock }) => {
    const fetch = monitor(bq);
    bq.handle(URN, async ({ fails }) => {
      if (fails) throw new Error("boom");
      await clock.sleep(200);
    });
    await bq.publish(URN, {});
    await bq.publish(URN, { fails: true });
    await bq.publish(URN, {}, { delayMs: 60_000 });
    await bq.publishRaw(options.queue, bytes("not json"));
    for (let n = 0; n < 150; n++) await bq.publish(`urn:babel:made:up${n}`, {});
    await clock.advance(2_000);
    void bq.run();
    await clock.advance(1_000);
    [, text] = await ask(fetch, "/metrics");
  });
  return text;
}

test("/metrics has outcomes, times and depths, and no URN without a handler", async () => {
  const text = await metricsOfShop();
  const lines = text.replaceAll('queue="sh\\"o\\\\p"', "Q").split("\n");
  const expected = [
    "bq_ok 1",
    `bq_deliveries_total{Q,urn="${URN}",outcome="handled"} 1`,
    `bq_deliveries_total{Q,urn="${URN}",outcome="failed"} 1`,
    'bq_deliveries_total{Q,urn="",outcome="poison"} 1',
    'bq_deliveries_total{Q,urn="",outcome="unknown_urn"} 150',
    'bq_settlements_total{Q,settlement="deadLettered"} 152',
    'bq_settlements_total{Q,settlement="dropped"} 0',
    `bq_handler_duration_seconds_bucket{Q,urn="${URN}",le="0.1"} 1`,
    `bq_handler_duration_seconds_bucket{Q,urn="${URN}",le="0.25"} 2`,
    `bq_handler_duration_seconds_sum{Q,urn="${URN}"} 0.2`,
    'bq_queue_time_seconds_bucket{Q,le="1"} 0',
    'bq_queue_time_seconds_bucket{Q,le="5"} 2',
    "bq_in_flight{Q} 0",
    'bq_queue_depth{Q,state="delayed"} 1',
    'bq_queue_depth{Q,state="deadLettered"} 152',
  ];
  assert.deepEqual(expected.filter((line) => !lines.includes(line)), []);
  assert.doesNotMatch(text, /made:up/);
});

test("URNs beyond a hundred share one label", () =>
  withClient({ deadLetter: true }, async ({ bq, clock }) => {
    const fetch = monitor(bq);
    for (let n = 0; n < 105; n++) await bq.handle(`urn:a:${n}`, () => {}).publish(`urn:a:${n}`, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    const [, text] = await ask(fetch, "/metrics");
    assert.equal(text.match(/^bq_deliveries_total/gm)?.length, 101);
    assert.match(text, /urn="other",outcome="handled"\} 5$/m);
  }));

test("a scrape answers without the depth while the broker is silent, and asks it only once", () => {
  let asked = 0;
  const transport = Object.assign(new ScriptedTransport(), {
    size: () => (asked++, hangForever<never>()),
  });
  return withClient({ transport }, async ({ bq, clock }) => {
    const fetch = monitor(bq, { queues: ["shop"] });
    for (let scrape = 0; scrape < 3; scrape++) {
      const answer = ask(fetch, "/metrics");
      await clock.advance(3_000);
      assert.doesNotMatch((await answer)[1], /^bq_queue_depth/m);
    }
    assert.equal(asked, 2);
  });
});

test("promtool accepts the metrics, and the alerts fire in their outages", async () => {
  const guide = ["reference/metrics", "operations/production", "operations/backlog"]
    .map((page) => readFileSync(new URL(`../../../docs/${page}.md`, import.meta.url), "utf8"))
    .join("");
  const folder = fileURLToPath(new URL("../../../examples/prometheus/", import.meta.url));
  const metrics = await metricsOfShop();
  for (
    const { code, stderr } of [
      await shell('printf %s "$1" | promtool check metrics', metrics),
      await shell('promtool test rules "$1" >&2', `${folder}alerts_test.yaml`),
    ]
  ) assert.equal(code, 0, stderr);
  const rules = readFileSync(`${folder}alerts.yaml`, "utf8");
  for (const name of (guide + rules).match(/\bbq_(?!inspector|companion|outbox)\w+/g)!) {
    assert.ok(metrics.includes(`# TYPE ${name.replace(/_count$/, "")} `), name);
  }
}, { ignore });

test("a paused queue stays ready, and shows in the metrics with its reason", () =>
  withClient({}, async ({ bq, clock }) => {
    const fetch = monitor(bq);
    const running = bq.run();
    const paused = async () => (await ask(fetch, "/metrics"))[1].match(/^bq_paused.*/gm);
    await clock.advance(0);
    assert.equal(await paused(), null);
    bq.pause();
    assert.deepEqual(await paused(), ['bq_paused{queue="shop",reason="manual"} 1']);
    assert.deepEqual(await ask(fetch, "/ready"), [200, "ok\n"]);
    await advanceUntilSettled(bq.stop(), clock);
    await running;
  }));

test("an open breaker shows in the series that keep QueueHasNoWorker quiet", () =>
  withClient({ circuitBreaker: true, maxAttempts: 100 }, async ({ bq, clock }) => {
    const fetch = monitor(bq);
    bq.handle(URN, () => Promise.reject(new Error("down")));
    for (let n = 0; n < 20; n++) await bq.publish(URN, {});
    void bq.run();
    await clock.advance(600_000);
    assert.deepEqual((await ask(fetch, "/metrics"))[1].match(/^bq_(ok|connected|paused).*/gm), [
      "bq_ok 0",
      "bq_connected 1",
      'bq_paused{queue="shop",reason="circuitOpen"} 1',
    ]);
  }));

test("scrapes warn once of a limited depth, and give the timers as a lower bound", () => {
  const size = {
    ready: 1,
    delayed: 2,
    inFlight: 0,
    timers: 2,
    unknown: ["delayed"],
    limitation: "it is costly",
  } as const;
  const transport = Object.assign(new ScriptedTransport(), { size: () => Promise.resolve(size) });
  return withClient({ transport }, async ({ bq, clock, seen }) => {
    const fetch = monitor(bq, { queues: ["shop", "mail"] });
    for (let scrape = 0; scrape < 2; scrape++) {
      assert.match((await ask(fetch, "/metrics"))[1], /state="delayed"\} 2$/m);
      await clock.advance(5_000);
    }
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["depthLimited"]);
  });
});

for (
  const { title, extra, expected } of [
    { title: "has no sample if the broker cannot count", extra: {}, expected: undefined },
    { title: "keeps its sample in a companion outage", extra: { timers: null }, expected: "0" },
  ]
) {
  test(`the depth of a dead-letter queue ${title}`, () => {
    const size = { ready: 0, delayed: 0, inFlight: 0, unknown: ["ready"] as const, ...extra };
    const transport = Object.assign(new ScriptedTransport(), { size: () => Promise.resolve(size) });
    return withClient({ transport }, async ({ bq }) => {
      const [, text] = await ask(monitor(bq, { queues: ["shop"] }), "/metrics");
      assert.equal(text.match(/state="deadLettered"\} (.*)/)?.[1], expected);
    });
  });
}

test("handlers that hang show in the series that the alerts read", () =>
  withClient({ deadLetter: true, concurrency: 1 }, async ({ bq, clock }) => {
    const fetch = monitor(bq);
    const busy = Promise.withResolvers<void>();
    bq.handle(URN, () => busy.promise);
    for (let n = 0; n < 2; n++) await bq.publish(URN, {});
    void bq.run();
    await clock.advance(350_000);
    const [, text] = await ask(fetch, "/metrics");
    busy.resolve();
    assert.match(text, /^bq_stalled_seconds\{queue="shop",reason="handlersBusy"\} 3\d\d\b/m);
  }));

test("with a monitor, the items of a failed batch still rerun with fresh data", () =>
  withClient({ deadLetter: true }, async ({ bq, clock }) => {
    monitor(bq);
    const storedCents: number[] = [];
    bq.handleBatch<{ amount: number }>(URN, (items) => {
      for (const { data } of items) data.amount *= 100;
      if (items.length > 1) throw new Error("the batch failed");
      storedCents.push(items[0]!.data.amount);
    }, { maxSize: 2 });
    await bq.publish(URN, { amount: 1 });
    await bq.publish(URN, { amount: 2 });
    await advanceUntilSettled(bq.consume({ waitMs: 100 }), clock);
    assert.deepEqual(storedCents, [100, 200]);
  }));

const RELAY_CASES = [
  { counter: "the first monitor that lists it", clients: ["other", "other"], counts: [1, 0] },
  { counter: "its client's earlier monitor", clients: ["own", "other"], counts: [1, 0] },
  { counter: "its client's later monitor", clients: ["other", "own"], counts: [0, 1] },
] as const;

for (const { counter, clients, counts } of RELAY_CASES) {
  test(`a relay's row is counted only by ${counter}`, () =>
    withClient({}, ({ bq: other }) =>
      withClient({}, async ({ bq: own, clock }) => {
        const store = new InMemoryOutboxStore();
        const relay = new OutboxRelay(own, store);
        const monitors = clients.map((name) => monitor({ own, other }[name], { relays: [relay] }));
        await new Outbox(own, store).publish(null, URN, {});
        await advanceUntilSettled(relay.drain(), clock);
        const scrapes = await Promise.all(monitors.map((fetch) => ask(fetch, "/metrics")));
        const published = scrapes.map(([, text]) =>
          Number(/^bq_outbox_published_total\S* (\d+)/m.exec(text)?.[1] ?? 0)
        );
        assert.deepEqual(published, counts);
      })));
}
