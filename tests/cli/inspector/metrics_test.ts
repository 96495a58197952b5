/**
 * The route `/metrics` of the inspector and of `bq serve`.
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
import { folderWith, folderWithConfig, programOn, runBq as command, Running } from "../command.ts";
import { crewTest } from "../crew.ts";
import { causeIncidents } from "../incidents.ts";

const TOKEN = "c2NyYXBl-0123456789";

/** Returns a function that scrapes an inspector, and gives the samples without their common prefix. */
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

/** The memory transport, whose counts go through `before`. */
function counting(before: (queue: string) => unknown): Transport {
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
function unlisted(): Transport {
  return Object.defineProperty(memory(), "queues", { value: undefined });
}

async function ask(port: number, path: string, headers: Record<string, string>, method = "GET") {
  const sent = request({ host: "127.0.0.1", port, path, method, headers, agent: false }).end();
  const [response] = await once(sent, "response");
  return { status: response.statusCode, body: await text(response), headers: response.headers };
}

test("a scrape has the status, the depths and the age of a queue that nobody reads", () =>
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

crewTest("each problem of the page is a sample, also beside a pause", async (crew) => {
  await causeIncidents(crew);
  const problems = (await scraperOf(crew.client())()).filter((line) => line.startsWith("problem"));
  assert.deepEqual(problems, [
    'problem{queue="invoices",condition="noWorker",label="no worker"} 1',
    'problem{queue="orders",condition="stalled",label="workers stalled"} 1',
    'problem{queue="reminders",condition="timersOverdue",label="timers overdue"} 1',
    'problem{queue="reports",condition="silent",label="workers silent"} 1',
  ]);
});

test("old dead letters on a shared queue are no problem", () =>
  withClient({ deadLetter: { queue: "failed" } }, async ({ bq, clock }) => {
    await bq.publish(URN, {}, { queue: "failed" });
    await clock.advance(3_600_000);
    assert.doesNotMatch(`${await scraperOf(bq)()}`, /problem/);
  }));

test("the route asks authorize, and obeys basePath and queues", () =>
  withClient({}, async ({ bq }) => {
    const odd = 'a"b\\c';
    for (const queue of [odd, "salaries"]) await bq.publish(URN, {}, { queue });
    const handler = inspector(bq, {
      basePath: "/admin",
      queues: [odd],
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

test("a broker that cannot list its queues gives the client's own", () =>
  withClient({ transport: unlisted() }, async ({ bq }) => {
    await bq.publish(URN, {});
    assert.ok((await scraperOf(bq)()).includes('depth{queue="shop",state="ready"} 1'));
  }));

test("a broker that cannot list its queues gives those of the companion, also after their worker's stop", () =>
  withClient(
    { transport: unlisted(), companion: defineCompanion(new MemoryCompanionStore()) },
    async ({ bq, clock }) => {
      const scrape = scraperOf(bq);
      const running = bq.handle(URN, () => {}).run({ queues: ["mail"] });
      await clock.advance(3_000);
      assert.ok((await scrape()).includes('status{queue="mail",state="idle"} 1'));
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
      await bq.publish(URN, {}, { queue: "mail" });
      await clock.advance(6_000);
      assert.ok((await scrape()).includes('status{queue="mail",state="noWorker"} 1'));
    },
  ));

test("a queue that cannot be counted is a problem without numbers or the error's text", () => {
  const transport = counting((queue) => assert.doesNotMatch(queue, /^mail/, "hunter2"));
  return withClient({ transport }, async ({ bq }) => {
    const samples = await scraperOf(bq, { queues: ["shop", "mail"] })();
    assert.deepEqual(samples.filter((line) => !line.includes('"shop"')), [
      "up 1",
      'status{queue="mail",state="unknown"} 1',
      'problem{queue="mail",condition="uncounted",label="cannot be counted"} 1',
    ]);
  });
});

crewTest("a companion that is down shows, with and without queues", async (crew) => {
  crew.isDown = true;
  assert.deepEqual(await scraperOf(crew.client())(), ["up 1", "companion_up 0"]);
  await crew.client().publish(URN, {});
  const samples = await scraperOf(crew.client())();
  assert.ok(samples.includes("companion_up 0"));
  assert.doesNotMatch(`${samples}`, /hunter22/);
});

test("a companion that hangs does not hold a scrape up, and is named by the next", () => {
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
    await clock.advance(25_000);
    const second = scrape();
    await clock.advance(5_000);
    assert.deepEqual((await second).slice(0, 2), ["up 1", "companion_up 0"]);
  });
});

test("a broker that refuses the connection gives up 0", () =>
  withClient({ transport: new ScriptedTransport() }, async ({ bq, clock, transport }) => {
    transport.script = { open: () => Promise.reject(new ConnectionError("refused")) };
    assert.deepEqual(await advanceUntilSettled(scraperOf(bq)(), clock), ["up 0"]);
  }));

test("scrapes share one count, and a broker that falls silent never looks healthy", () => {
  let [counts, isSilent] = [0, false];
  const transport = counting((queue) => {
    if (queue === "shop.dlq") counts++;
    return isSilent && hangForever();
  });
  return withClient({ transport }, async ({ bq, clock }) => {
    const scrape = scraperOf(bq, { queues: ["shop"] });
    await Promise.all([scrape(), scrape(), scrape()]);
    assert.equal((await scrape())[0], "up 1");
    assert.equal(counts, 1);
    isSilent = true;
    await clock.advance(5_000);
    for (let n = 0; n < 2; n++) {
      const answer = scrape();
      await clock.advance(5_000);
      assert.deepEqual(await answer, ["up 0"]);
    }
    assert.equal(counts, 2);
    isSilent = false;
    await clock.advance(15_000);
    assert.equal((await scrape())[0], "up 1");
  });
});

test("where every count is slow, a scrape gets the one before", () => {
  let wait = (): Promise<void> => Promise.resolve();
  return withClient({ transport: counting(() => wait()) }, async ({ bq, clock }) => {
    wait = () => clock.sleep(4_000);
    const scrape = scraperOf(bq, { queues: ["shop"] });
    const firstLines = [];
    for (const pauseMs of [25_000, 25_000, 600_000, 25_000]) {
      const answer = scrape();
      await clock.advance(5_000);
      firstLines.push((await answer)[0]);
      await clock.advance(pauseMs);
    }
    assert.deepEqual(firstLines, ["up 0", "up 1", "up 1", "up 0"]);
  });
});

test(
  "the token of serveInspector() opens /metrics under any host name, and nothing else",
  () =>
    withClient({}, async ({ bq }) => {
      const publicUrl = "https://ops.example.com/queues";
      const server = await serveInspector(bq, { metricsToken: TOKEN, publicUrl });
      const closed = await serveInspector(bq, { metricsToken: "" });
      try {
        const status = async (
          ...rest: [string, Record<string, string>, string?]
        ): Promise<number> => (await ask(server.port, ...rest)).status;
        const authorization = `Bearer ${TOKEN}`;
        for (const path of ["/metrics", "/queues/metrics"]) {
          const { body } = await ask(server.port, path, {
            authorization,
            host: "bq-inspector:9465",
          });
          assert.match(body, /^bq_inspector_up 1$/m);
        }
        assert.equal(await status("/metrics", { authorization }, "POST"), 405);
        for (const path of ["/", "/export?queue=shop", `/?token=${TOKEN}`, "/metrics/x"]) {
          assert.equal(await status(path, { authorization }), 401, path);
        }
        const ofPages = new URL(server.url).searchParams.get("token");
        for (const wrong of ["", "Bearer", TOKEN, `${authorization}x`, `Bearer ${ofPages}`]) {
          assert.equal(await status("/metrics", { authorization: wrong }), 401, wrong);
          assert.equal((await ask(closed.port, "/metrics", { authorization: wrong })).status, 401);
        }
        const { body, headers } = await ask(closed.port, "/metrics", {});
        assert.match(body, /BQ_METRICS_TOKEN/);
        assert.equal(headers["www-authenticate"], "Bearer");
      } finally {
        await Promise.all([server.close(), closed.close()]);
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
    const { status } = await ask(Number(port), "/metrics", { authorization: `Bearer ${TOKEN}` });
    assert.equal(status, 200);
  } finally {
    running.interrupt();
  }
  assert.ok(!JSON.stringify(await running.ended).includes(TOKEN));
}, { sanitize: false });

test("bq serve names a token that cannot work, and a broker that lists no queues", async () => {
  const cwd = folderWithConfig({ transport: unlisted });
  // The wrong address ends the command before it listens.
  const stderrOf = async (BQ_METRICS_TOKEN: string): Promise<string> =>
    (await command(["serve", "--public-url", "nowhere"], { cwd, env: { BQ_METRICS_TOKEN } }))
      .stderr;
  assert.match(await stderrOf(" \n"), /BQ_METRICS_TOKEN is empty/);
  assert.match(await stderrOf(TOKEN), /covers only 'default'/);
  const refused = await stderrOf("two words");
  assert.match(refused, /Cannot use BQ_METRICS_TOKEN/);
  assert.doesNotMatch(refused, /two words/);
});
