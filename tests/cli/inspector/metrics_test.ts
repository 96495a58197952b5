/**
 * Tests the `/metrics` route (`metrics.ts`, `scrapes.ts` and `serve.ts` in `cli/inspector/`).
 *
 * Scrapes share a _snapshot_, the result of counting all queues once. A snapshot is reused for 5 s,
 * and a scrape waits at most 5 s for a new one. The expected samples omit the prefix
 * `bq_inspector_`. The default queue of `withClient` is `shop`.
 *
 * @module
 * @level short
 */

import { inspector, type InspectorOptions } from "@bq/cli/inspector";
import { type BabelQueue, ConnectionError, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { once } from "node:events";
import { request } from "node:http";
import { text } from "node:stream/consumers";
import { serveInspector } from "../../../cli/inspector/serve.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { hangForever, ScriptedTransport } from "../../runtime/scripted.ts";
import { folderWith, folderWithConfig, programOn, runBq, Running } from "../command.ts";
import { crewTest } from "../crew.ts";
import { causeIncidents } from "../incidents.ts";

const TOKEN = "c2NyYXBl-0123456789";

/** Creates an inspector, and returns a function that scrapes its samples. */
function scraperOf(
  bq: BabelQueue,
  options: Partial<InspectorOptions> = {},
): () => Promise<string[]> {
  const handler = inspector(bq, { authorize: () => true, ...options });
  return async () => {
    const response = await handler(new Request("http://localhost/metrics"));
    assert.equal(response.status, 200);
    return (await response.text()).match(/(?<=^bq_inspector_).*/gm)!;
  };
}

/** Creates a memory transport whose `size()` requires the `cheap` option and awaits `before`. */
function transportWithSizeHook(before: (queue: string) => unknown): Transport {
  const transport: Transport = memory();
  const size = transport.size!.bind(transport);
  const counted: typeof size = async (queue, options) => {
    assert.equal(options?.cheap, true);
    await before(queue);
    return await size(queue, options);
  };
  return Object.assign(transport, { size: counted });
}

/** The memory transport, as a broker that cannot list its queues. */
function transportWithoutListing(): Transport {
  return Object.defineProperty(memory(), "queues", { value: undefined });
}

function assertHasSample(samples: readonly string[], expected: string): void {
  assert.ok(samples.includes(expected), `${expected} is missing from:\n${samples.join("\n")}`);
}

async function sendRequest(
  port: number,
  path: string,
  headers: Record<string, string>,
  method = "GET",
) {
  const sent = request({ host: "127.0.0.1", port, path, method, headers, agent: false }).end();
  const [response] = await once(sent, "response");
  return { status: response.statusCode, body: await text(response), headers: response.headers };
}

test("a scrape reports the status, depths and age of a queue without a worker", () =>
  withClient({ deadLetter: true }, async ({ bq, clock }) => {
    await bq.publish(URN, {});
    await bq.publish(URN, {}, { delayMs: 3_600_000 });
    await bq.publish(URN, {}, { queue: "shop.dlq" });
    await clock.advance(1_200_000);
    assert.deepEqual(await scraperOf(bq)(), [
      "up 1",
      'status{queue="shop",state="fallingBehind"} 1',
      'problem{queue="shop",condition="fallingBehind",label="falling behind"} 1',
      'depth{queue="shop",state="ready"} 1',
      'depth{queue="shop",state="delayed"} 1',
      'depth{queue="shop",state="inFlight"} 0',
      'depth{queue="shop",state="deadLettered"} 1',
      'age_seconds{queue="shop"} 1200',
    ]);
  }));

crewTest("a scrape has a sample for each problem, even on a paused queue", async (crew) => {
  await causeIncidents(crew);
  const problems = (await scraperOf(crew.client())()).filter((line) => line.startsWith("problem"));
  // `invoices` is paused by an operator, which is not a problem, but it also has no worker.
  assert.deepEqual(problems, [
    'problem{queue="invoices",condition="noWorker",label="no worker"} 1',
    'problem{queue="orders",condition="stalled",label="workers stalled"} 1',
    'problem{queue="reminders",condition="timersOverdue",label="timers overdue"} 1',
    'problem{queue="reports",condition="silent",label="workers silent"} 1',
  ]);
});

test("old messages in a shared dead-letter queue are not reported as a problem", () =>
  withClient({ deadLetter: { queue: "failed" } }, async ({ bq, clock }) => {
    await bq.publish(URN, {}, { queue: "failed" });
    await clock.advance(3_600_000);
    assert.doesNotMatch(`${await scraperOf(bq)()}`, /problem/);
  }));

test("/metrics obeys 'authorize', 'basePath' and 'queues', and escapes queue names", () =>
  withClient({}, async ({ bq }) => {
    const nameToEscape = 'a"b\\c';
    for (const queue of [nameToEscape, "salaries"]) await bq.publish(URN, {}, { queue });
    const handler = inspector(bq, {
      basePath: "/admin",
      queues: [nameToEscape],
      authorize: ({ headers }) => headers.has("x-user"),
    });
    const url = "http://localhost/admin/metrics";
    assert.equal((await handler(new Request(url))).status, 403);
    const response = await handler(new Request(url, { headers: { "x-user": "prometheus" } }));
    assert.match(response.headers.get("content-type")!, /^text\/plain; version=0.0.4/);
    assert.deepEqual(
      new Set((await response.text()).match(/(?<=\{queue=).*?(?=,|\})/g)),
      new Set(['"a\\"b\\\\c"']),
    );
  }));

test("if the broker cannot list queues, a scrape covers the client's queue", () =>
  withClient({ transport: transportWithoutListing() }, async ({ bq }) => {
    await bq.publish(URN, {});
    assertHasSample(await scraperOf(bq)(), 'depth{queue="shop",state="ready"} 1');
  }));

test("if the broker cannot list queues, a scrape covers those in the companion, even after their worker stops", () =>
  withClient(
    {
      transport: transportWithoutListing(),
      companion: defineCompanion(new MemoryCompanionStore()),
    },
    async ({ bq, clock }) => {
      const scrape = scraperOf(bq);
      const running = bq.handle(URN, () => {}).run({ queues: ["mail"] });
      await clock.advance(3_000);
      assertHasSample(await scrape(), 'status{queue="mail",state="idle"} 1');

      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
      await bq.publish(URN, {}, { queue: "mail" });
      // Let the first snapshot expire.
      await clock.advance(6_000);
      assertHasSample(await scrape(), 'status{queue="mail",state="noWorker"} 1');
    },
  ));

test("a queue that cannot be counted is reported as a problem, without depths or the error text", () => {
  // Counting `mail` throws an error with the message "hunter2".
  const transport = transportWithSizeHook((queue) =>
    assert.doesNotMatch(queue, /^mail/, "hunter2")
  );
  return withClient({ transport }, async ({ bq }) => {
    const samples = await scraperOf(bq, { queues: ["shop", "mail"] })();
    assert.deepEqual(samples.filter((line) => !line.includes('"shop"')), [
      "up 1",
      'status{queue="mail",state="unknown"} 1',
      'problem{queue="mail",condition="uncounted",label="cannot be counted"} 1',
    ]);
  });
});

crewTest("a companion outage gives companion_up 0, whether or not queues exist", async (crew) => {
  crew.isDown = true;
  assert.deepEqual(await scraperOf(crew.client())(), ["up 1", "companion_up 0"]);

  await crew.client().publish(URN, {});
  const samples = await scraperOf(crew.client())();
  assertHasSample(samples, "companion_up 0");
  // The companion's error contains this password.
  assert.doesNotMatch(`${samples}`, /hunter22/);
});

test("if the companion hangs, a scrape reports up 0 after 5 s, and the next reports companion_up 0", () => {
  const store = new Proxy(new MemoryCompanionStore(), {
    get: (target, name) =>
      typeof Reflect.get(target, name) === "function" && name !== "close"
        ? hangForever
        : Reflect.get(target, name),
  });
  return withClient({ companion: defineCompanion(store) }, async ({ bq, clock }) => {
    await bq.publish(URN, {});
    const scrape = scraperOf(bq);
    const first = scrape();
    await clock.advance(5_000);
    assert.deepEqual(await first, ["up 0"]);

    // The next scrape starts 30 s after the first.
    await clock.advance(25_000);
    const second = scrape();
    await clock.advance(5_000);
    assert.deepEqual((await second).slice(0, 2), ["up 1", "companion_up 0"]);
  });
});

test("a scrape reports up 0 if the broker refuses the connection", () =>
  withClient({ transport: new ScriptedTransport() }, async ({ bq, clock, transport }) => {
    transport.script = { open: () => Promise.reject(new ConnectionError("refused")) };
    assert.deepEqual(await advanceUntilSettled(scraperOf(bq)(), clock), ["up 0"]);
  }));

test("scrapes share a snapshot, and report up 0 while the broker does not respond", () => {
  let snapshots = 0;
  let isSilent = false;
  const transport = transportWithSizeHook((queue) => {
    if (queue === "shop.dlq") snapshots++;
    return isSilent ? hangForever() : undefined;
  });
  return withClient({ transport }, async ({ bq, clock }) => {
    const scrape = scraperOf(bq, { queues: ["shop"] });
    await Promise.all([scrape(), scrape(), scrape()]);
    assert.equal((await scrape())[0], "up 1");
    assert.equal(snapshots, 1);

    // The snapshot expires. Two scrapes then time out while waiting for the same new snapshot.
    isSilent = true;
    await clock.advance(5_000);
    for (let n = 0; n < 2; n++) {
      const answer = scrape();
      await clock.advance(5_000);
      assert.deepEqual(await answer, ["up 0"]);
    }
    assert.equal(snapshots, 2);

    // The hanging count times out after 15 s, which lets a new snapshot start.
    isSilent = false;
    await clock.advance(15_000);
    assert.equal((await scrape())[0], "up 1");
  });
});

test("if every snapshot is slow, a scrape gets the previous one unless it is too old", () => {
  let wait = (): Promise<void> => Promise.resolve();
  return withClient({ transport: transportWithSizeHook(() => wait()) }, async ({ bq, clock }) => {
    wait = () => clock.sleep(4_000);
    const scrape = scraperOf(bq, { queues: ["shop"] });
    const firstLines = [];
    for (const pauseMs of [25_000, 25_000, 600_000, 25_000]) {
      const answer = scrape();
      await clock.advance(5_000);
      firstLines.push((await answer)[0]);
      await clock.advance(pauseMs);
    }
    // The first scrape has no previous snapshot. The last follows the pause of 600 s, and a
    // snapshot is served for at most 120 s.
    assert.deepEqual(firstLines, ["up 0", "up 1", "up 1", "up 0"]);
  });
});

test(
  "metricsToken grants access to /metrics under any host name, and to nothing else",
  () =>
    withClient({}, async ({ bq }) => {
      const publicUrl = "https://ops.example.com/queues";
      const server = await serveInspector(bq, { metricsToken: TOKEN, publicUrl });
      const serverWithoutToken = await serveInspector(bq, { metricsToken: "" });
      try {
        const authorization = `Bearer ${TOKEN}`;
        for (const path of ["/metrics", "/queues/metrics"]) {
          const { body } = await sendRequest(server.port, path, {
            authorization,
            host: "bq-inspector:9465",
          });
          assert.match(body, /^bq_inspector_up 1$/m);
        }

        // The token allows no POST, and no other path.
        const post = await sendRequest(server.port, "/metrics", { authorization }, "POST");
        assert.equal(post.status, 405);
        for (const path of ["/", "/export?queue=shop", `/?token=${TOKEN}`, "/metrics/x"]) {
          const { status } = await sendRequest(server.port, path, { authorization });
          assert.equal(status, 401, `${path} returned ${status}`);
        }

        // No other credential is accepted, not even the token for the pages.
        const pageToken = new URL(server.url).searchParams.get("token");
        for (const wrong of ["", "Bearer", TOKEN, `${authorization}x`, `Bearer ${pageToken}`]) {
          const headers = { authorization: wrong };
          const withToken = await sendRequest(server.port, "/metrics", headers);
          assert.equal(withToken.status, 401, `'${wrong}' got ${withToken.status}`);
          const withoutToken = await sendRequest(serverWithoutToken.port, "/metrics", headers);
          assert.equal(withoutToken.status, 401, `'${wrong}' got ${withoutToken.status}`);
        }

        // The refusal explains how to get access.
        const { body, headers } = await sendRequest(serverWithoutToken.port, "/metrics", {});
        assert.match(body, /BQ_METRICS_TOKEN/);
        assert.equal(headers["www-authenticate"], "Bearer");
      } finally {
        await Promise.all([server.close(), serverWithoutToken.close()]);
      }
    }),
  { sanitize: false },
);

test("bq serve takes the token from the environment, and never prints it", async () => {
  const config =
    'import { memory } from "@bq/core";\nexport default { transport: () => memory() };';
  const running = new Running([...programOn("deno"), "serve"], {
    cwd: folderWith({ "bq.config.js": config }),
    env: { BQ_METRICS_TOKEN: `${TOKEN}\n` },
  });
  try {
    const { port } = new URL(await running.prints(/^http.*\n/));
    const { status } = await sendRequest(Number(port), "/metrics", {
      authorization: `Bearer ${TOKEN}`,
    });
    assert.equal(status, 200);
  } finally {
    running.interrupt();
  }
  const output = JSON.stringify(await running.ended);
  assert.ok(!output.includes(TOKEN), `the token was printed: ${output}`);
}, { sanitize: false });

/** Runs `bq serve` with a metrics token, on a broker that cannot list its queues. */
async function stderrOfServe(token: string): Promise<string> {
  const cwd = folderWithConfig({ transport: transportWithoutListing });
  const env = { BQ_METRICS_TOKEN: token };
  // The invalid URL makes the command exit before it listens.
  return (await runBq(["serve", "--public-url", "nowhere"], { cwd, env })).stderr;
}

test("bq serve reports a blank BQ_METRICS_TOKEN", async () => {
  assert.match(await stderrOfServe(" \n"), /BQ_METRICS_TOKEN is empty/);
});

test("bq serve says which queue /metrics covers if the broker cannot list queues", async () => {
  assert.match(await stderrOfServe(TOKEN), /covers only 'default'/);
});

test("bq serve refuses a BQ_METRICS_TOKEN that contains a space, without printing it", async () => {
  const stderr = await stderrOfServe("two words");
  assert.match(stderr, /Cannot use BQ_METRICS_TOKEN/);
  assert.doesNotMatch(stderr, /two words/);
});
