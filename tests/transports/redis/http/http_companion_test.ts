/**
 * Delays and jobs over HTTP: their requests, a gateway that fails, and workerd.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { inspect } from "node:util";
import { BabelQueue } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { redis } from "@bq/redis";
import { redisHttp, redisHttpCompanion } from "@bq/redis/http";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { absentWorkerd, startWorkerd } from "../../../fixtures/workerd_program.ts";
import { type Bridge, withBridge } from "../http_bridge.ts";

const URN = "urn:babel:test:remind";
const JOB = "urn:babel:test:export";
const LATER = { delayMs: 3_600_000 };

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

function httpTest(title: string, work: (bridge: Bridge) => Promise<void>, skips = false): void {
  test(`companion over HTTP: ${title}`, () =>
    withBridge(broker().port, async (bridge) => {
      await bridge.redis.call("FLUSHALL");
      await work(bridge);
    }), { ignore: ignore || skips });
}

type Call = (bq: BabelQueue) => Promise<unknown>;

/** Makes a call on a client of its own, as a function does. */
async function once({ url, token }: Bridge, call: Call): Promise<unknown> {
  const server = { url, credentials: { token } };
  const bq = new BabelQueue(redisHttp(server), {
    companion: redisHttpCompanion(server),
    onEvent() {},
  });
  return await call(bq).finally(() => bq.close());
}

const delay: Call = (bq) => bq.publish(URN, {}, LATER);
const job: Call = (bq) => new Jobs(bq).publish(JOB, {});
const namedJob: Call = (bq) => new Jobs(bq).publish(JOB, {}, { messageId: "job" });
const group: Call = (bq) => new Jobs(bq).publish(JOB, {}, { after: [{ message: JOB, data: {} }] });
const status: Call = (bq) => new Jobs(bq).status("job");
const cancel: Call = (bq) => bq.cancel("edit");

async function storedCount({ redis }: Bridge): Promise<number> {
  return Number(await redis.call("HLEN", "{bq:companion}:timers"));
}

httpTest("a new client makes few requests", async (bridge) => {
  const debounce: Call = (bq) =>
    bq.publish(URN, {}, { ...LATER, messageId: "edit", cancelable: true });
  const cancelJob: Call = (bq) => new Jobs(bq).cancel("job");
  const calls = { delay, debounce, cancel, job, namedJob, status, cancelJob };
  const counts: Record<string, number> = {};
  for (const [name, call] of Object.entries(calls)) {
    await once(bridge, call);
    counts[name] = bridge.commands.splice(0).length;
  }
  assert.deepEqual(counts, {
    delay: 1,
    debounce: 2,
    cancel: 4,
    job: 2,
    namedJob: 3,
    status: 1,
    cancelJob: 2,
  });
});

httpTest("a 429 is repeated, and lasting throttling is an error", async (bridge) => {
  const throttled = () => new Response("slow down", { status: 429 });
  bridge.faults.push(throttled(), throttled());
  await once(bridge, delay);
  let requests = 0;
  bridge.intercept = () => {
    requests++;
    return throttled();
  };
  await Promise.all(
    [delay, job, status].map((call) => assert.rejects(once(bridge, call), /429|no answer/)),
  );
  assert.ok(requests < 50, `${requests} requests`);
  assert.equal(await storedCount(bridge), 1);
});

httpTest("an answer that is not Redis's is neither a success nor a missing job", async (bridge) => {
  const results = [undefined, null, "OK", [], {}, "<html>"];
  for (const body of ["<html>", ...results.map((result) => JSON.stringify({ result }))]) {
    for (const code of [200, 404, 502]) {
      bridge.intercept = () => new Response(body, { status: code });
      for (const call of [delay, job, status, cancel]) {
        await assert.rejects(once(bridge, call), /HTTP/, `${code} ${body}`);
      }
    }
  }
});

httpTest("a write whose answer is lost is uncertain, and is not repeated", async (bridge) => {
  bridge.intercept = (run) => run().then(() => new Response("", { status: 504 }));
  for (const call of [delay, namedJob, group]) {
    await assert.rejects(once(bridge, call), { code: "publish_uncertain" });
    assert.equal(bridge.commands.splice(0).length, 1);
  }
});

httpTest("silence is an error", async (bridge) => {
  const end = Promise.withResolvers<void>();
  bridge.intercept = () => end.promise.then(() => new Response());
  await Promise.all([
    assert.rejects(once(bridge, delay), { code: "publish_uncertain" }),
    assert.rejects(once(bridge, status), { code: "connection", message: /no answer/ }),
  ]).finally(end.resolve);
});

httpTest("a refused token is named as the cause, and never printed", async (bridge) => {
  for (const code of [400, 401, 403]) {
    bridge.intercept = () =>
      Response.json({ error: `bad token ${bridge.token}` }, { status: code });
    for (const call of [delay, job, status]) {
      await assert.rejects(
        once(bridge, call),
        (error: Error) =>
          /token/.test(error.message) && !inspect(error, { depth: 10 }).includes(bridge.token),
      );
    }
  }
});

httpTest(
  "close removes the spare timer of a job whose send outlasts its publish",
  async (bridge) => {
    const closing = Promise.withResolvers<void>();
    bridge.intercept = (run, [name]) =>
      name === "RPUSH" ? closing.promise.then(() => setTimeout(300)).then(run) : run();
    await once(bridge, (bq) => namedJob(bq).finally(closing.resolve));
    assert.deepEqual(
      { records: await storedCount(bridge), messages: await bridge.redis.call("LLEN", "default") },
      { records: 1, messages: 1 },
    );
  },
);

httpTest("options are checked and used, and refusals lead to the companion", async (bridge) => {
  const server = { url: bridge.url, credentials: { token: bridge.token } };
  for (
    const wrong of [{ keyPrefix: "{" }, { name: 1 }, { url: "redis://localhost" }, { table: "t" }]
  ) {
    assert.throws(() => redisHttpCompanion({ ...server, ...wrong } as never), {
      code: "invalid_option",
    });
  }
  assert.throws(() => new BabelQueue(redisHttp(server), { companion: true }), /redisHttpCompanion/);
  const plain = new BabelQueue(redisHttp(server), { onEvent() {} });
  await assert.rejects(
    delay(plain).finally(() => plain.close()),
    /set `layout: 'zset'` here and in the workers/,
  );
  const companion = redisHttpCompanion({ ...server, keyPrefix: "shop" });
  const bq = new BabelQueue(redisHttp(server), { companion });
  await delay(bq).finally(() => bq.close());
  assert.equal(await bridge.redis.call("HLEN", "{shop}:timers"), 1);
});

httpTest("workerd starts and follows what a worker runs over TCP", async ({ url, token }) => {
  const edge = await startWorkerd("tests/platforms/programs/workerd_companion.ts", { url, token });
  async function ask(on: "bq" | "jobs", method: string, ...args: unknown[]) {
    const response = await fetch(edge.url, {
      method: "POST",
      body: JSON.stringify({ on, method, args }),
    });
    assert.ok(response.ok, edge.log());
    return await response.json();
  }
  try {
    const soon = { delayMs: 1, cancelable: true };
    assert.equal(
      await ask("bq", "cancel", await ask("bq", "publish", URN, { text: "no" }, soon)),
      true,
    );
    for (const text of ["old", "new"]) {
      await ask("bq", "publish", URN, { text }, { ...soon, messageId: "edit" });
    }
    const cancelled = await ask("jobs", "publish", JOB, { text: "no" });
    assert.equal(await ask("jobs", "cancel", cancelled), true);
    const id = await ask("jobs", "publish", JOB, { text: "é😀" });

    const bq = new BabelQueue(redis(broker().url), {
      companion: true,
      deadLetter: true,
      onEvent() {},
    });
    const texts: unknown[] = [];
    bq.handle(URN, ({ text }) => void texts.push(text));
    new Jobs(bq).handle(JOB, ({ text }) => text);
    void bq.run();
    await eventually(async () => {
      assert.equal((await ask("jobs", "status", id)).result, "é😀");
      assert.deepEqual(texts, ["new"]);
    }).finally(() => bq.close());
    assert.equal((await ask("jobs", "status", cancelled)).state, "cancelled");
  } finally {
    await edge.stop();
  }
}, absentWorkerd());
