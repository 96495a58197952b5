/**
 * Runs the examples for SQS and for the edge as their users do.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { signWebhook } from "@bq/core/webhook";
import { SAMPLE_TRACE_ID, sampleBodyWith } from "../../contract/vectors.ts";
import {
  absentRedis,
  absentSqs,
  brokerOfFile,
  startRedis,
  startSqs,
} from "../../fixtures/brokers/mod.ts";
import { owned, Server } from "../../fixtures/brokers/server.ts";
import { exampleTests } from "../../fixtures/examples.ts";
import { platformPath, test } from "../../fixtures/harness.ts";
import { absentWorkerd, startWorkerd } from "../../fixtures/workerd_program.ts";
import { type Bridge, withBridge } from "../redis/http_bridge.ts";
import { freshQueue } from "./harness.ts";
import { Peer } from "./peer.ts";

const HONO = "examples/edge/hono.ts";
const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const secret = btoa("the secret of the example");

const ignore = await absentSqs({ own: true }) || await absentRedis({ own: true }) ||
  absentWorkerd();
const sqs = brokerOfFile(ignore, () => startSqs({ own: true, stores: false }));
const redis = brokerOfFile(ignore, () => startRedis({ own: true }));

exampleTests({
  name: "SQS",
  files: "sqs",
  ignore,
  needs: ["--allow-read", "--allow-env"],
  url: () => sqs().url,
  queue: freshQueue,
  prints: [/order 1042, attempt 2/, /reminded of order 1042/],
});

async function post(url: string, body: string, headers: Record<string, string> = {}) {
  const response = await fetch(url, { method: "POST", body, headers });
  return { status: response.status, ...await response.json() };
}

async function pop(bridge: Bridge, key: string) {
  return JSON.parse(await bridge.redis.text("LPOP", key));
}

test("the edge worker publishes from workerd to SQS and to Redis", async () => {
  const peer = new Peer(sqs().url);
  await peer.create("orders");
  await withBridge(redis().port, async (bridge) => {
    const worker = await startWorkerd("examples/edge/worker.ts", {
      SQS_URL: `sqs://us-east-1?endpoint=${sqs().url}`,
      AWS_ACCESS_KEY_ID: "test",
      AWS_SECRET_ACCESS_KEY: "test",
      REDIS_URL: bridge.url,
      REDIS_TOKEN: bridge.token,
    });
    try {
      assert.equal((await post(worker.url, "no order")).status, 400);
      bridge.faults.push(new Response("", { status: 429 }));
      for (const order of [{ order_id: 1 }, { order_id: 2 }]) {
        const answer = await post(worker.url, JSON.stringify(order));
        const created = JSON.parse((await peer.receive("orders", 1, 600))[0]!.Body);
        const mail = await pop(bridge, "queues:mail");
        assert.deepEqual(answer, { status: 202, ids: [created.meta.id, mail.meta.id] });
        assert.deepEqual([created.data, mail.data], [order, order]);
      }
    } finally {
      await worker.stop();
    }
  });
}, { ignore });

async function serve(platform: "deno" | "bun" | "workerd", env: Record<string, string>) {
  if (platform === "workerd") return await startWorkerd(HONO, env);
  const start = (port: number): string[] =>
    platform === "deno"
      ? [
        "serve",
        "--allow-net=127.0.0.1",
        "--allow-env",
        "--host=127.0.0.1",
        `--port=${port}`,
        HONO,
      ]
      // `bun hono.ts` does the same, but it listens on every address.
      : [
        "-e",
        `import app from "./${HONO}"; Bun.serve({ fetch: app.fetch, hostname: "127.0.0.1", port: ${port} })`,
      ];
  const variables = Object.entries(env).map((entry) => entry.join("="));
  const server = await Server.start({
    name: `Hono on ${platform}`,
    command: (
      port,
    ) => [
      "sh",
      "-c",
      'cd "$0" && exec env "$@"',
      ROOT,
      ...variables,
      platformPath(platform)!,
      ...start(port),
    ],
    answers: (port) => post(`http://127.0.0.1:${port}/orders`, "").then(() => true, () => false),
  });
  return { url: `http://127.0.0.1:${server.port}`, ...owned(server) };
}

for (const platform of ["deno", "bun", "workerd"] as const) {
  test(`the Hono application publishes and receives webhooks on ${platform}`, async () => {
    await withBridge(redis().port, async (bridge) => {
      const app = await serve(platform, {
        REDIS_URL: bridge.url,
        REDIS_TOKEN: bridge.token,
        WEBHOOK_SECRET: secret,
      });
      try {
        assert.equal((await post(`${app.url}/orders`, "{}")).status, 400);
        const published = await post(`${app.url}/orders`, '{"order_id":7}');
        assert.deepEqual(published, { status: 202, id: (await pop(bridge, "orders")).meta.id });

        const paid = sampleBodyWith({
          job: '"job":"urn:babel:orders:paid"',
          data: '"data":{"order_id":7}',
        });
        const [hook, batch] = [`${app.url}/webhook`, `[${paid},{}]`];
        const headers = await signWebhook(batch, { secret });
        assert.equal((await post(hook, paid, headers)).status, 401);
        const results = [{ status: "done" }, { status: "deadLettered" }];
        assert.deepEqual(await post(hook, batch, headers), { status: 200, results });
        assert.equal((await post(hook, batch, headers)).status, 409);
        const { data, trace_id } = await pop(bridge, "shipping");
        assert.deepEqual([data, trace_id], [{ order_id: 7 }, SAMPLE_TRACE_ID]);
        assert.equal(await pop(bridge, "shipping"), null);
        assert.equal((await pop(bridge, "orders.dlq")).dead_letter.reason, "poison");
      } finally {
        await app.stop();
      }
    });
  }, { ignore });
}
