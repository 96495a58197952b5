/**
 * Tests the probes (`/live` and `/ready`) and the Prometheus metrics that `monitor()` serves
 * (`features/watch/monitor.ts`, `metrics.ts` and `depths.ts`).
 *
 * A _scrape_ is a request for `/metrics`. A queue's _depth_ is its message count, which a scrape
 * queries from the broker. _Timers_ are delayed messages in the companion store.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { BabelQueue, ConnectionError, memory, monitor } from "@bq/core";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import { absentPromtool } from "../../fixtures/brokers/promtool.ts";
import { shell } from "../../fixtures/brokers/shell.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { hangForever, ScriptedTransport } from "../../runtime/scripted.ts";

const ignore = await absentPromtool();

async function sendRequest(
  fetch: (request: Request) => Promise<Response>,
  path: string,
  method = "GET",
) {
  const response = await fetch(new Request(`http://localhost${path}`, { method }));
  return { status: response.status, text: await response.text() };
}

async function scrape(fetch: (request: Request) => Promise<Response>): Promise<string> {
  const response = await sendRequest(fetch, "/metrics");
  return response.text;
}

const OK = { status: 200, text: "ok\n" };

for (
  const { what, reason, served } of [
    {
      what: "an API key in a URL's query",
      reason: "request to https://partner.test/send?api_key=opensesame failed",
      served: "request to https://partner.test/send?api_key=*** failed",
    },
    {
      what: "the password of each URL",
      reason: "cannot reach mongodb://shop:open#sesame@a.test/shop or redis://:sesame@b.test",
      served: "cannot reach mongodb://***@a.test/shop or redis://***@b.test",
    },
  ]
) {
  test(`/ready hides ${what}, but not a queue name that looks like a key`, async () => {
    const bq = new BabelQueue(memory());
    const prefix = "the worker for 'OrdersExportQueue2024Prod' is backing off: ";
    const relay = { health: () => ({ ok: false, reasons: [prefix + reason] }) };
    const response = await sendRequest(monitor(bq, { relays: [relay] }), "/ready");
    await bq.close();
    assert.deepEqual(response, { status: 503, text: `${prefix}${served}\n` });
  });
}

const TOPIC = "persistent://public/default/OrderEventsV2";
const HEX_KEY = "0123456789abcdef".repeat(2);

for (
  const { what, reason, served } of [
    {
      what: "shows the host of a URL whose path looks like a key",
      reason: "https://payments.internal.test/v2/paymentIntents",
      served: "https://payments.internal.test/***",
    },
    {
      what: "hides a host that contains a key",
      reason: `https://${HEX_KEY}.gateway.test/v1/Send`,
      served: "https:***",
    },
    {
      what: "hides a host in mixed case, if the URL looks like a key",
      reason: "https://Ab3dE6gH9jK2.test/v1/Send",
      served: "https:***",
    },
    {
      what: "hides a user that looks like a host and a path",
      reason: "https://open/sesame@a.test/send",
      served: "https://***@a.test/send",
    },
    { what: "shows a Pulsar topic", reason: `'${TOPIC}':`, served: `'${TOPIC}':` },
    { what: "shows a non-persistent Pulsar topic", reason: `non-${TOPIC}`, served: `non-${TOPIC}` },
    {
      what: "hides a key that directly follows a Pulsar topic",
      reason: '{"topic":"persistent://a/b/orders","apiKey":"opensesame"}',
      served: '{"topic":"persistent://a/b/orders","apiKey":***',
    },
  ]
) {
  test(`/ready ${what}`, async () => {
    const bq = new BabelQueue(memory());
    const relay = { health: () => ({ ok: false, reasons: [`cannot reach ${reason} now`] }) };
    const response = await sendRequest(monitor(bq, { relays: [relay] }), "/ready");
    await bq.close();
    assert.deepEqual(response, { status: 503, text: `cannot reach ${served} now\n` });
  });
}

test("a broker outage fails only /ready, with the reasons, and a fatal error also fails /live", () =>
  withClient({ transport: new ScriptedTransport(), deadLetter: true }, async (fixture) => {
    const { bq, transport, clock } = fixture;
    const fetch = monitor(bq);
    const probes = async () => ({
      live: await sendRequest(fetch, "/live"),
      ready: await sendRequest(fetch, "/ops/ready"),
    });
    assert.deepEqual(await probes(), { live: OK, ready: OK });

    // The broker refuses the connection, then recovers.
    transport.script = { open: () => Promise.reject(new ConnectionError("refused")) };
    const run = bq.handle(URN, () => {}).run();
    await clock.advance(0);
    assert.deepEqual(await probes(), {
      live: OK,
      ready: {
        status: 503,
        text:
          "the connection to 'scripted' is down: refused\nthe worker for 'shop' has not subscribed yet\n",
      },
    });
    transport.script = {};
    await clock.advance(1_000);
    assert.deepEqual(await probes(), { live: OK, ready: OK });

    // One receive fails and the next hangs, so the worker is between two backoffs.
    const receives = [Promise.reject(new Error("channel gone")), hangForever<never>()];
    receives[0]!.catch(() => {});
    transport.script = { receive: () => receives.shift() };
    await clock.advance(5_000);
    assert.deepEqual(await probes(), {
      live: OK,
      ready: { status: 503, text: "the worker for 'shop' is backing off: channel gone\n" },
    });
    await clock.advance(60_000);
    assert.deepEqual(await probes(), { live: OK, ready: OK });

    // A fatal error stops the worker, so both probes fail until run() is called again.
    transport.script = {
      receive: () => Promise.reject(new ConnectionError("denied", { fatal: true })),
    };
    await assert.rejects(advanceUntilSettled(run, clock));
    const stopped = { status: 503, text: "the worker for 'shop' has stopped: denied\n" };
    assert.deepEqual(await probes(), { live: stopped, ready: stopped });
    transport.script = {};
    void bq.run();
    await clock.advance(0);
    assert.deepEqual(await probes(), { live: OK, ready: OK });
  }));

test("during close(), /ready fails immediately, and /live only once the client is closed", () =>
  withClient({ deadLetter: true }, async ({ bq, clock }) => {
    const fetch = monitor(bq);
    const busy = Promise.withResolvers<void>();
    await bq.handle(URN, () => busy.promise).publish(URN, {});
    void bq.run();
    await clock.advance(0);
    const closed = bq.close();
    assert.deepEqual(await sendRequest(fetch, "/ready"), {
      status: 503,
      text: "the client is stopping\n",
    });
    assert.deepEqual(await sendRequest(fetch, "/live"), OK);
    busy.resolve();
    await advanceUntilSettled(closed, clock);
    assert.deepEqual(await sendRequest(fetch, "/live"), {
      status: 503,
      text: "the client is closed\n",
    });

    // An unknown path or method still gets its own status, rather than 503.
    assert.equal((await sendRequest(fetch, "/alive")).status, 404);
    assert.equal((await sendRequest(fetch, "/live", "POST")).status, 405);
  }));

test("monitor() refuses a 'queues' option that is not an array", async () => {
  const bq = new BabelQueue(memory());
  assert.throws(
    () => monitor(bq, { queues: "shop" as never }),
    /'queues'.*an array of queue names/,
  );
  await bq.close();
});

/**
 * Returns the metrics after one handled, one failed and one poison message, and 150 with unknown
 * URNs. One more message is still delayed. The queue's name needs escaping in a label.
 */
async function scrapeMixedWorkload(): Promise<string> {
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
    text = await scrape(fetch);
  });
  return text;
}

test("/metrics reports outcomes, durations and depths, and omits URNs that have no handler", async () => {
  const text = await scrapeMixedWorkload();
  const lines = text.replaceAll('queue="sh\\"o\\\\p"', "Q").split("\n");
  const expected = [
    "bq_ok 1",
    `bq_deliveries_total{Q,urn="${URN}",outcome="handled"} 1`,
    `bq_deliveries_total{Q,urn="${URN}",outcome="failed"} 1`,
    'bq_deliveries_total{Q,urn="",outcome="poison"} 1',
    'bq_deliveries_total{Q,urn="",outcome="unknown_urn"} 150',
    // The failed message, the poison message and the 150 with unknown URNs.
    'bq_settlements_total{Q,settlement="deadLettered"} 152',
    'bq_settlements_total{Q,settlement="dropped"} 0',
    // The failing handler takes no time, and the successful one takes 200 ms.
    `bq_handler_duration_seconds_bucket{Q,urn="${URN}",le="0.1"} 1`,
    `bq_handler_duration_seconds_bucket{Q,urn="${URN}",le="0.25"} 2`,
    `bq_handler_duration_seconds_sum{Q,urn="${URN}"} 0.2`,
    // Both messages waited about 2 s for the worker to start.
    'bq_queue_time_seconds_bucket{Q,le="1"} 0',
    'bq_queue_time_seconds_bucket{Q,le="5"} 2',
    "bq_in_flight{Q} 0",
    'bq_queue_depth{Q,state="delayed"} 1',
    'bq_queue_depth{Q,state="deadLettered"} 152',
  ];
  const missingLines = expected.filter((line) => !lines.includes(line));
  assert.deepEqual(missingLines, []);
  assert.doesNotMatch(text, /made:up/);
});

test("URNs after the first 100 share the label 'other'", () =>
  withClient({ deadLetter: true }, async ({ bq, clock }) => {
    const fetch = monitor(bq);
    for (let n = 0; n < 105; n++) await bq.handle(`urn:a:${n}`, () => {}).publish(`urn:a:${n}`, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    const text = await scrape(fetch);
    assert.equal(text.match(/^bq_deliveries_total/gm)?.length, 101);
    assert.match(text, /urn="other",outcome="handled"\} 5$/m);
  }));

test("while size() hangs, scrapes omit the depth and do not repeat the query", () => {
  let sizeCalls = 0;
  const transport = Object.assign(new ScriptedTransport(), {
    size() {
      sizeCalls++;
      return hangForever<never>();
    },
  });
  return withClient({ transport }, async ({ bq, clock }) => {
    const fetch = monitor(bq, { queues: ["shop"] });
    for (let round = 0; round < 3; round++) {
      const scraping = scrape(fetch);
      // A scrape waits 3 s for the broker.
      await clock.advance(3_000);
      assert.doesNotMatch(await scraping, /^bq_queue_depth/m);
    }
    // One query for the queue, and one for its dead-letter queue.
    assert.equal(sizeCalls, 2);
  });
});

test(
  "promtool accepts the metrics and the alert tests, and each documented metric exists",
  async () => {
    const docsText = ["reference/metrics", "operations/production", "operations/backlog"]
      .map((page) => readFileSync(new URL(`../../../docs/${page}.md`, import.meta.url), "utf8"))
      .join("");
    const folder = fileURLToPath(new URL("../../../examples/prometheus/", import.meta.url));
    const metrics = await scrapeMixedWorkload();
    const metricsCheck = await shell('printf %s "$1" | promtool check metrics', metrics);
    const alertTests = await shell('promtool test rules "$1" >&2', `${folder}alerts_test.yaml`);
    assert.equal(metricsCheck.code, 0, metricsCheck.stderr);
    assert.equal(alertTests.code, 0, alertTests.stderr);

    // Every worker metric that the docs or the alert rules mention must exist.
    const rules = readFileSync(`${folder}alerts.yaml`, "utf8");
    for (const name of (docsText + rules).match(/\bbq_(?!inspector|companion|outbox)\w+/g)!) {
      assert.ok(
        metrics.includes(`# TYPE ${name.replace(/_count$/, "")} `),
        `/metrics has no ${name}`,
      );
    }
  },
  { ignore },
);

test("a paused queue stays ready, and shows in the metrics with its reason", () =>
  withClient({}, async ({ bq, clock }) => {
    const fetch = monitor(bq);
    const running = bq.run();
    const scrapePaused = async () => (await scrape(fetch)).match(/^bq_paused.*/gm);
    await clock.advance(0);
    assert.equal(await scrapePaused(), null);
    bq.pause();
    assert.deepEqual(await scrapePaused(), ['bq_paused{queue="shop",reason="manual"} 1']);
    assert.deepEqual(await sendRequest(fetch, "/ready"), OK);
    await advanceUntilSettled(bq.stop(), clock);
    await running;
  }));

test("an open circuit breaker shows in the series that suppress the QueueHasNoWorker alert", () =>
  withClient({ circuitBreaker: true, maxAttempts: 100 }, async ({ bq, clock }) => {
    const fetch = monitor(bq);
    bq.handle(URN, () => Promise.reject(new Error("down")));
    for (let n = 0; n < 20; n++) await bq.publish(URN, {});
    void bq.run();
    await clock.advance(600_000);
    assert.deepEqual((await scrape(fetch)).match(/^bq_(ok|connected|paused).*/gm), [
      "bq_ok 0",
      "bq_connected 1",
      'bq_paused{queue="shop",reason="circuitOpen"} 1',
    ]);
  }));

test("if the depth is inexact, scrapes warn once and report the timers as a lower bound", () => {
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
    for (let round = 0; round < 2; round++) {
      assert.match(await scrape(fetch), /state="delayed"\} 2$/m);
      // Depths are cached for 5 s, so this makes the next scrape query the broker again.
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
      const text = await scrape(monitor(bq, { queues: ["shop"] }));
      assert.equal(text.match(/state="deadLettered"\} (.*)/)?.[1], expected);
    });
  });
}

test("bq_stalled_seconds reports how long a hanging handler has blocked the queue", () =>
  withClient({ deadLetter: true, concurrency: 1 }, async ({ bq, clock }) => {
    const fetch = monitor(bq);
    const busy = Promise.withResolvers<void>();
    bq.handle(URN, () => busy.promise);
    for (let n = 0; n < 2; n++) await bq.publish(URN, {});
    void bq.run();
    await clock.advance(350_000);
    const text = await scrape(fetch);
    busy.resolve();
    // The stall has lasted about 350 s. Any value from 300 to 399 passes.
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

/**
 * `clients` lists the client of each monitor, in order of creation: the relay's own or another one.
 * `counts` has the number of published rows that each monitor should report.
 */
const RELAY_CASES = [
  { countedBy: "the first monitor that lists it", clients: ["other", "other"], counts: [1, 0] },
  { countedBy: "its client's earlier monitor", clients: ["own", "other"], counts: [1, 0] },
  { countedBy: "its client's later monitor", clients: ["other", "own"], counts: [0, 1] },
] as const;

for (const { countedBy, clients, counts } of RELAY_CASES) {
  test(`a relay's row is counted only by ${countedBy}`, () =>
    withClient({}, ({ bq: other }) =>
      withClient({}, async ({ bq: own, clock }) => {
        const store = new InMemoryOutboxStore();
        const relay = new OutboxRelay(own, store);
        const monitors = clients.map((name) => monitor({ own, other }[name], { relays: [relay] }));
        await new Outbox(own, store).publish(null, URN, {});
        await advanceUntilSettled(relay.drain(), clock);
        const scrapes = await Promise.all(monitors.map(scrape));
        const published = scrapes.map((text) =>
          Number(/^bq_outbox_published_total\S* (\d+)/m.exec(text)?.[1] ?? 0)
        );
        assert.deepEqual(published, counts);
      })));
}
