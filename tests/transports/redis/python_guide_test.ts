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
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import { redrive } from "@bq/core/redrive";
import { redis } from "@bq/redis";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { codeOfExample, codeOfGuide } from "../../fixtures/interop/manual.ts";
import { absentPython, python } from "../../fixtures/interop/python.ts";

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

test(
  "the guide's Python worker decrypts a field",
  async () => {
    const { url } = broker();
    const urn = "urn:babel:users:created";
    const key = btoa("k".repeat(32));
    const code = codeOfExample("decrypt_field.py")
      .replace(/redis:\/\/[^"]+/, url);
    const env = {
      ...process.env,
      PYTHONPATH: await python("rooms"),
      PYTHONUTF8: "1",
      QUEUE_KEY: key,
    };
    const service = spawn("python3", ["-B", "-u", "-c", code], {
      env,
      stdio: ["ignore", "pipe", "ignore"],
    });
    const exited = once(service, "close");
    let output = "";
    service.stdout.setEncoding("utf8").on("data", (chunk) => output += chunk);
    const schemas = mapProvider({ [urn]: { properties: { email: { "x-gdpr-sensitive": true } } } });
    const bq = new BabelQueue(redis(url), { queue: "users" });
    bq.use(gdpr({ schemas, cipher: new AesGcmCipher(key) }));
    try {
      await bq.publish(urn, { id: 7, email: "zoë@example.com" });
      await eventually(() => assert.equal(output, "zoë@example.com\n"), { timeoutMs: 60_000 });
    } finally {
      service.kill("SIGKILL");
      await exited;
      await bq.close();
    }
  },
  { ignore: ignore || await absentPython("rooms") },
);
