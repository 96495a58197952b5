/**
 * Runs `examples/sqs_*.ts` and the applications in `examples/edge/` as a user would. The _bridge_
 * is an HTTP server in front of Redis, through which the edge examples publish.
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

const HONO_APP = "examples/edge/hono.ts";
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

/** Returns the response's status together with the fields of its JSON body. */
async function post(url: string, body: string, headers: Record<string, string> = {}) {
  const response = await fetch(url, { method: "POST", body, headers });
  return { status: response.status, ...await response.json() };
}

async function popEnvelope(bridge: Bridge, key: string) {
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

      // The first Redis request is throttled, which must not fail the order.
      bridge.faults.push(new Response("", { status: 429 }));
      for (const order of [{ order_id: 1 }, { order_id: 2 }]) {
        const response = await post(worker.url, JSON.stringify(order));
        const created = JSON.parse((await peer.receive("orders", 1, 600))[0]!.Body);
        const mail = await popEnvelope(bridge, "queues:mail");
        assert.deepEqual(response, { status: 202, ids: [created.meta.id, mail.meta.id] });
        assert.deepEqual(created.data, order);
        assert.deepEqual(mail.data, order);
      }
    } finally {
      await worker.stop();
    }
  });
}, { ignore });

async function startHonoApp(platform: "deno" | "bun" | "workerd", env: Record<string, string>) {
  if (platform === "workerd") return await startWorkerd(HONO_APP, env);
  const argsFor = (port: number): string[] =>
    platform === "deno"
      ? [
        "serve",
        "--allow-net=127.0.0.1",
        "--allow-env",
        "--host=127.0.0.1",
        `--port=${port}`,
        HONO_APP,
      ]
      // `bun hono.ts` does the same, but it listens on every address.
      : [
        "-e",
        `import app from "./${HONO_APP}"; Bun.serve({ fetch: app.fetch, hostname: "127.0.0.1", port: ${port} })`,
      ];
  const variables = Object.entries(env).map((entry) => entry.join("="));
  const server = await Server.start({
    name: `Hono on ${platform}`,
    command: (port) => [
      "sh",
      "-c",
      'cd "$0" && exec env "$@"',
      ROOT,
      ...variables,
      platformPath(platform)!,
      ...argsFor(port),
    ],
    answers: (port) => post(`http://127.0.0.1:${port}/orders`, "").then(() => true, () => false),
  });
  return { url: `http://127.0.0.1:${server.port}`, ...owned(server) };
}

for (const platform of ["deno", "bun", "workerd"] as const) {
  test(`the Hono application publishes and receives webhooks on ${platform}`, async () => {
    await withBridge(redis().port, async (bridge) => {
      const app = await startHonoApp(platform, {
        REDIS_URL: bridge.url,
        REDIS_TOKEN: bridge.token,
        WEBHOOK_SECRET: secret,
      });
      try {
        assert.equal((await post(`${app.url}/orders`, "{}")).status, 400);
        const published = await post(`${app.url}/orders`, '{"order_id":7}');
        assert.deepEqual(published, {
          status: 202,
          id: (await popEnvelope(bridge, "orders")).meta.id,
        });

        const paid = sampleBodyWith({
          job: '"job":"urn:babel:orders:paid"',
          data: '"data":{"order_id":7}',
        });
        const hook = `${app.url}/webhook`;
        // The second message is not an envelope, and so is poison.
        const batch = `[${paid},{}]`;
        const headers = await signWebhook(batch, { secret });
        // The signature is valid only for the batch.
        assert.equal((await post(hook, paid, headers)).status, 401);
        const results = [{ status: "done" }, { status: "deadLettered" }];
        assert.deepEqual(await post(hook, batch, headers), { status: 200, results });
        // A replay of the same request is refused.
        assert.equal((await post(hook, batch, headers)).status, 409);

        // The handler has published exactly one message.
        const { data, trace_id } = await popEnvelope(bridge, "shipping");
        assert.deepEqual(data, { order_id: 7 });
        assert.equal(trace_id, SAMPLE_TRACE_ID);
        assert.equal(await popEnvelope(bridge, "shipping"), null);
        assert.equal((await popEnvelope(bridge, "orders.dlq")).dead_letter.reason, "poison");
      } finally {
        await app.stop();
      }
    });
  }, { ignore });
}
