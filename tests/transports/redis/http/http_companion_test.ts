/**
 * Tests delayed messages and jobs over HTTP (`companion.ts` and `store.ts` in
 * `transports/redis/http/`).
 *
 * The _companion_ stores delayed messages and job records. The _bridge_ is a local HTTP gateway in
 * Upstash's format in front of a real Redis. Tests replace its responses to simulate failures.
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
const JOB_URN = "urn:babel:test:export";
const IN_ONE_HOUR = { delayMs: 3_600_000 };

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

function httpTest(
  title: string,
  work: (bridge: Bridge) => void | Promise<void>,
  isSkipped = false,
): void {
  test(`companion over HTTP: ${title}`, () =>
    withBridge(broker().port, async (bridge) => {
      await bridge.redis.call("FLUSHALL");
      await work(bridge);
    }), { ignore: ignore || isSkipped });
}

function serverOptions({ url, token }: Bridge) {
  return { url, credentials: { token } };
}

type Call = (bq: BabelQueue) => Promise<unknown>;

/** Runs a call on a new client and closes the client, as a serverless function does. */
async function callOnNewClient(bridge: Bridge, call: Call): Promise<unknown> {
  const server = serverOptions(bridge);
  const bq = new BabelQueue(redisHttp(server), {
    companion: redisHttpCompanion(server),
    onEvent() {},
  });
  return await call(bq).finally(() => bq.close());
}

const publishDelayed: Call = (bq) => bq.publish(URN, {}, IN_ONE_HOUR);
const publishJob: Call = (bq) => new Jobs(bq).publish(JOB_URN, {});
const publishNamedJob: Call = (bq) => new Jobs(bq).publish(JOB_URN, {}, { messageId: "job" });
const publishGroup: Call = (bq) =>
  new Jobs(bq).publish(JOB_URN, {}, { after: [{ message: JOB_URN, data: {} }] });
const readStatus: Call = (bq) => new Jobs(bq).status("job");
const cancelDelayed: Call = (bq) => bq.cancel("edit");

/** Counts the companion's entries, which include both timers and job records. */
async function storedCount({ redis }: Bridge): Promise<number> {
  return Number(await redis.call("HLEN", "{bq:companion}:timers"));
}

httpTest("each call on a new client stays at its budget of requests", async (bridge) => {
  const debounce: Call = (bq) =>
    bq.publish(URN, {}, { ...IN_ONE_HOUR, messageId: "edit", cancelable: true });
  const cancelJob: Call = (bq) => new Jobs(bq).cancel("job");
  // The order matters, because later calls read or cancel what earlier calls stored.
  const calls = {
    publishDelayed,
    debounce,
    cancelDelayed,
    publishJob,
    publishNamedJob,
    readStatus,
    cancelJob,
  };
  const counts: Record<string, number> = {};
  for (const [name, call] of Object.entries(calls)) {
    await callOnNewClient(bridge, call);
    counts[name] = bridge.commands.splice(0).length;
  }
  assert.deepEqual(counts, {
    publishDelayed: 1,
    debounce: 1,
    cancelDelayed: 4,
    publishJob: 2,
    publishNamedJob: 3,
    readStatus: 1,
    cancelJob: 2,
  });
});

httpTest(
  "a call is retried after a 429, and rejects if the throttling continues",
  async (bridge) => {
    const throttled = () => new Response("slow down", { status: 429 });
    bridge.faults.push(throttled(), throttled());
    await callOnNewClient(bridge, publishDelayed);

    // From now on, every request is throttled.
    let requests = 0;
    bridge.intercept = () => {
      requests++;
      return throttled();
    };
    await Promise.all(
      Object.entries({ publishDelayed, publishJob, readStatus }).map(([name, call]) =>
        assert.rejects(
          callOnNewClient(bridge, call),
          /429|no answer/,
          `${name} must report the throttling`,
        )
      ),
    );
    // The bound is a loose budget, which retries without a backoff would exceed.
    assert.ok(requests < 50, `the three calls made ${requests} requests`);
    assert.equal(await storedCount(bridge), 1);
  },
);

httpTest("a call rejects if the response is not a valid Redis reply", async (bridge) => {
  const results = [undefined, null, "OK", [], {}, "<html>"];
  for (const body of ["<html>", ...results.map((result) => JSON.stringify({ result }))]) {
    for (const code of [200, 404, 502]) {
      bridge.intercept = () => new Response(body, { status: code });
      for (
        const [name, call] of Object.entries({
          publishDelayed,
          publishJob,
          readStatus,
          cancelDelayed,
        })
      ) {
        await assert.rejects(
          callOnNewClient(bridge, call),
          /HTTP/,
          `${name} must reject the response ${code} ${body}`,
        );
      }
    }
  }
});

for (
  const { what, publish } of [
    { what: "a delayed message", publish: publishDelayed },
    { what: "a job with a messageId", publish: publishNamedJob },
    { what: "a job group", publish: publishGroup },
  ]
) {
  httpTest(
    `if the response is lost, publishing ${what} is uncertain and is not retried`,
    async (bridge) => {
      bridge.intercept = (run) => run().then(() => new Response("", { status: 504 }));
      await assert.rejects(callOnNewClient(bridge, publish), { code: "publish_uncertain" });
      assert.equal(bridge.commands.length, 1);
    },
  );
}

httpTest(
  "if the gateway never responds, a publish is uncertain and status() rejects",
  async (bridge) => {
    const testFinished = Promise.withResolvers<void>();
    bridge.intercept = () => testFinished.promise.then(() => new Response());
    await Promise.all([
      assert.rejects(callOnNewClient(bridge, publishDelayed), { code: "publish_uncertain" }),
      assert.rejects(callOnNewClient(bridge, readStatus), {
        code: "connection",
        message: /no answer/,
      }),
    ]).finally(testFinished.resolve);
  },
);

httpTest(
  "the error for a refused token gives the cause, but does not contain the token",
  async (bridge) => {
    for (const code of [400, 401, 403]) {
      bridge.intercept = () =>
        Response.json({ error: `bad token ${bridge.token}` }, { status: code });
      for (const [name, call] of Object.entries({ publishDelayed, publishJob, readStatus })) {
        const label = `${name} with status ${code}`;
        await assert.rejects(callOnNewClient(bridge, call), (error: Error) => {
          assert.match(error.message, /token/, `${label} failed with: ${error.message}`);
          const printed = inspect(error, { depth: 10 });
          assert.ok(!printed.includes(bridge.token), `${label} leaked the token: ${printed}`);
          return true;
        }, label);
      }
    }
  },
);

// A spare timer is a stored copy of a job's message, which workers publish if the send fails.
httpTest(
  "close() removes a job's spare timer if the send finishes after publish() has returned",
  async (bridge) => {
    const closing = Promise.withResolvers<void>();
    bridge.intercept = (run, [name]) =>
      name === "RPUSH" ? closing.promise.then(() => setTimeout(300)).then(run) : run();
    await callOnNewClient(bridge, (bq) => publishNamedJob(bq).finally(closing.resolve));
    // Only the job's record remains. The spare timer would be a second entry.
    assert.deepEqual(
      { records: await storedCount(bridge), messages: await bridge.redis.call("LLEN", "default") },
      { records: 1, messages: 1 },
    );
  },
);

const INVALID_OPTIONS = [
  { what: "a keyPrefix with a brace", options: { keyPrefix: "{" } },
  { what: "a name that is not a string", options: { name: 1 } },
  { what: "a redis:// URL", options: { url: "redis://localhost" } },
  { what: "an unknown option", options: { table: "t" } },
];
for (const { what, options } of INVALID_OPTIONS) {
  httpTest(`redisHttpCompanion() throws for ${what}`, (bridge) => {
    assert.throws(() => redisHttpCompanion({ ...serverOptions(bridge), ...options } as never), {
      code: "invalid_option",
    });
  });
}

httpTest("`companion: true` throws an error that suggests redisHttpCompanion", (bridge) => {
  const server = serverOptions(bridge);
  assert.throws(() => new BabelQueue(redisHttp(server), { companion: true }), /redisHttpCompanion/);
});

httpTest(
  "a delayed publish without a companion rejects, and suggests a companion or the zset layout",
  async (bridge) => {
    const server = serverOptions(bridge);
    const bq = new BabelQueue(redisHttp(server), { onEvent() {} });
    await assert.rejects(
      publishDelayed(bq).finally(() => bq.close()),
      /`companion: redisHttpCompanion\(server\)`.*set `layout: 'zset'` here and in the workers/,
    );
  },
);

httpTest("a delayed message is stored under the companion's keyPrefix", async (bridge) => {
  const server = serverOptions(bridge);
  const companion = redisHttpCompanion({ ...server, keyPrefix: "shop" });
  const bq = new BabelQueue(redisHttp(server), { companion });
  await publishDelayed(bq).finally(() => bq.close());
  assert.equal(await bridge.redis.call("HLEN", "{shop}:timers"), 1);
});

httpTest(
  "a client in workerd publishes, cancels and tracks work for a TCP worker",
  async ({ url, token }) => {
    const edge = await startWorkerd("tests/platforms/programs/workerd_companion.ts", {
      url,
      token,
    });
    async function callInWorkerd(on: "bq" | "jobs", method: string, ...args: unknown[]) {
      const response = await fetch(edge.url, {
        method: "POST",
        body: JSON.stringify({ on, method, args }),
      });
      assert.ok(response.ok, edge.log());
      return await response.json();
    }
    try {
      // Before a worker runs, cancel one message and one job, and replace "old" with "new".
      const soon = { delayMs: 1, cancelable: true };
      const messageId = await callInWorkerd("bq", "publish", URN, { text: "no" }, soon);
      assert.equal(await callInWorkerd("bq", "cancel", messageId), true);
      for (const text of ["old", "new"]) {
        await callInWorkerd("bq", "publish", URN, { text }, { ...soon, messageId: "edit" });
      }
      const cancelledJobId = await callInWorkerd("jobs", "publish", JOB_URN, { text: "no" });
      assert.equal(await callInWorkerd("jobs", "cancel", cancelledJobId), true);
      const jobId = await callInWorkerd("jobs", "publish", JOB_URN, { text: "é😀" });

      const bq = new BabelQueue(redis(broker().url), {
        companion: true,
        deadLetter: true,
        onEvent() {},
      });
      const texts: unknown[] = [];
      bq.handle(URN, ({ text }) => void texts.push(text));
      new Jobs(bq).handle(JOB_URN, ({ text }) => text);
      void bq.run();
      await eventually(async () => {
        assert.equal((await callInWorkerd("jobs", "status", jobId)).result, "é😀");
        assert.deepEqual(texts, ["new"]);
      }).finally(() => bq.close());
      assert.equal((await callInWorkerd("jobs", "status", cancelledJobId)).state, "cancelled");
    } finally {
      await edge.stop();
    }
  },
  absentWorkerd(),
);
