/**
 * Runs the Python sample of the guide "Other languages" (`docs/guides/`) with the published Python
 * SDK, and exchanges messages with it through `transports/redis/`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { BabelQueue } from "@bq/core";
import { AesGcmCipher, type Cipher, gdpr, keyRing } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import { redrive } from "@bq/core/redrive";
import { redis } from "@bq/redis";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { codeOfExample, codeOfGuide } from "../../fixtures/interop/manual.ts";
import { absentPython, python } from "../../fixtures/interop/python.ts";
import { withTracedClient } from "../../otel/traced.ts";

const ignore = await absentRedis({ own: true }) || await absentPython();
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));
const URN = "urn:babel:orders:created";

test(
  "the guide's Python service answers an order, and its dead letter can be redriven",
  async () => {
    const { url } = broker();
    const code = codeOfGuide("Python", "python").replace(/redis:\/\/[^"]+/, url);
    const env = { ...process.env, PYTHONPATH: await python() };
    const service = spawn("python3", ["-B", "-c", code], { env, stdio: "ignore" });
    const exited = once(service, "close");
    const bq = new BabelQueue(redis(url), { queue: "shipments", deadLetter: true });
    const shipped: unknown[] = [];
    bq.handle("urn:babel:orders:shipped", (data) => void shipped.push(data));
    const waitForDeadLetter = (): Promise<unknown> =>
      eventually(async () => assert.equal((await bq.size("orders.dlq")).ready, 1), {
        timeoutMs: 60_000,
      });
    try {
      await bq.publish(URN, { order_id: 7 }, { queue: "orders" });
      await bq.consume({ maxMessages: 1, waitMs: 60_000 });
      assert.deepEqual(shipped, [{ order_id: 7 }]);

      // An order without `order_id` fails in the service, and fails again after the redrive.
      await bq.publish(URN, { wrong: true }, { queue: "orders" });
      await waitForDeadLetter();
      assert.equal((await redrive(bq, "orders.dlq")).redriven, 1);
      await waitForDeadLetter();
    } finally {
      service.kill("SIGKILL");
      await exited;
      await bq.close();
    }
  },
  { ignore },
);

const USER_CREATED = "urn:babel:users:created";
const USER_SCHEMAS = mapProvider({
  [USER_CREATED]: { properties: { email: { "x-gdpr-sensitive": true } } },
});

/** Starts the example service with the given keys. `lines` returns what it has printed. */
async function startDecryptingService(keys: Record<string, string>) {
  const code = codeOfExample("decrypt_field.py").replace(/redis:\/\/[^"]+/, broker().url);
  const env = { ...process.env, PYTHONPATH: await python("rooms"), PYTHONUTF8: "1", ...keys };
  const service = spawn("python3", ["-B", "-u", "-c", code], {
    env,
    stdio: ["ignore", "pipe", "ignore"],
  });
  const exited = once(service, "close");
  let output = "";
  service.stdout.setEncoding("utf8").on("data", (chunk) => output += chunk);
  return {
    lines: () => output.split("\n").slice(0, -1),
    async [Symbol.asyncDispose]() {
      service.kill("SIGKILL");
      await exited;
    },
  };
}

test(
  "the guide's Python service decrypts through a key rotation, and continues each trace",
  async () => {
    const keys = { old: btoa("o".repeat(32)), new: btoa("n".repeat(32)) };
    let cipher: Cipher = new AesGcmCipher(keys.old);
    const client = { transport: redis(broker().url), queue: "audit" };
    await withTracedClient(
      async ({ bq, spansNamed }) => {
        bq.use(gdpr({
          schemas: USER_SCHEMAS,
          cipher: {
            encrypt: (text) => cipher.encrypt(text),
            decrypt: (text) => cipher.decrypt(text),
          },
        }));
        const answers: unknown[] = [];
        bq.handle("urn:babel:users:welcomed", (data) => void answers.push(data));
        const publishUser = (id: number) =>
          bq.publish(USER_CREATED, { id, email: `zoë${id}@example.com` }, { queue: "users" });
        const waitUntilHandled = (count: number) =>
          eventually(async () => {
            assert.equal((await bq.size("audit")).ready, count);
            assert.equal((await bq.size("users")).inFlight, 0);
          }, { timeoutMs: 60_000 });

        {
          await using service = await startDecryptingService({ QUEUE_KEY: keys.old });
          await publishUser(1);
          await waitUntilHandled(1);
          await eventually(() => assert.deepEqual(service.lines(), ["zoë1@example.com"]));
        }

        // User 2 is still queued, under the old key, when the new key takes over.
        await publishUser(2);
        cipher = keyRing({ current: "new", keys });
        await publishUser(3);
        await using service = await startDecryptingService({
          QUEUE_KEY: keys.new,
          OLD_QUEUE_KEYS: keys.old,
        });
        await waitUntilHandled(3);
        await eventually(() =>
          assert.deepEqual(service.lines(), ["zoë2@example.com", "zoë3@example.com"])
        );

        await bq.consume({ maxMessages: 3, waitMs: 60_000 });
        assert.deepEqual(answers, [{ id: 1 }, { id: 2 }, { id: 3 }]);
        assert.equal((await bq.size("users.dlq")).ready, 0);
        const traceIdsOf = (name: string) =>
          spansNamed(name).map((span) => span.spanContext().traceId);
        assert.equal(new Set(traceIdsOf("send users")).size, 3);
        assert.deepEqual(traceIdsOf("process audit"), traceIdsOf("send users"));
      },
      { contract: "1.9" },
      client,
    );
  },
  { ignore: ignore || await absentPython("rooms") },
);
