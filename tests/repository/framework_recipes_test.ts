/**
 * Runs the samples in `docs/guides/recipes.md` for BullMQ, Hono and `deno serve` on a real Redis.
 *
 * In the shutdown tests, the program sends itself SIGTERM in the middle of a job or a request,
 * which then publishes. The publish fails if the recipe has already closed the client.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { readSamples } from "../../tools/docs/samples.ts";
import { root } from "../../tools/shell.ts";
import { absentRedis, startRedis } from "../fixtures/brokers/mod.ts";
import { freePort } from "../fixtures/brokers/port.ts";
import { child, eventually, test } from "../fixtures/harness.ts";

const ignore = await absentRedis({ own: true });

const SETUP = `
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
const bq = new BabelQueue(redis(url), { onEvent() {} });
async function publishDuringShutdown() {
  await bq.publish("urn:babel:test:before", {}, { queue: "log" });
  await new Promise((resolve) => {
    Deno.addSignalListener("SIGTERM", resolve);
    Deno.kill(Deno.pid, "SIGTERM");
  });
  // Slow work, which gives a wrong recipe the time to close the client.
  await new Promise((resolve) => setTimeout(resolve, 300));
  await bq.publish("urn:babel:test:after", {}, { queue: "log" });
  console.log("published");
}
`;

const HONO_APP = `
import { Hono } from "hono";
const app = new Hono().get("/", (c) => publishDuringShutdown().then(() => c.text("ok")));
`;

test("the BullMQ recipe finishes a running job on SIGTERM, and exits", async () => {
  const program = `
    import { Queue } from "bullmq";
    const queue = new Queue("mail", { connection: { url } });
    await queue.add("welcome", { to: "ada" });
    await queue.close();
    const send = publishDuringShutdown;
    bq.handle("urn:babel:orders:created", () => {});
    ${recipeWith("job.data.to")}`;
  assert.equal(await outputOf(program), "published\n");
}, { ignore });

test("the forwarders keep a message's id, trace id and data in both directions", async () => {
  const envelope = {
    job: "urn:babel:mail:welcome",
    trace_id: crypto.randomUUID(),
    data: { to: "ada" },
    meta: { id: crypto.randomUUID(), queue: "orders", lang: "node", schema_version: 1 },
    attempts: 0,
  };
  // The job goes from BullMQ's queue "orders" through our worker to BullMQ's queue "mail".
  const program = `${recipeWith("inbound")}
    const envelope = ${JSON.stringify(envelope)};
    const orders = new Queue("orders", { connection });
    await orders.add(envelope.job, envelope);
    const arrived = Promise.withResolvers();
    const mail = new Worker("mail", async (job) => arrived.resolve(job), { connection });
    const running = bq.run();
    const { name, data } = await arrived.promise;
    console.log(JSON.stringify({ name, data }));
    await Promise.all([bq.close(), running]);
    for (const each of [orders, mail, inbound, outbound]) await each.close();`;
  const { name, data: forwarded } = JSON.parse(await outputOf(program));
  assert.equal(name, envelope.job);
  assert.equal(forwarded.job, envelope.job);
  assert.equal(forwarded.meta.id, envelope.meta.id);
  assert.equal(forwarded.trace_id, envelope.trace_id);
  assert.deepEqual(forwarded.data, envelope.data);
}, { ignore });

test("the Hono recipe answers a request in progress on SIGTERM, and exits", async () => {
  const port = await freePort();
  const recipe = recipeWith("@hono/node-server")
    .replace("port: 3000", `hostname: "127.0.0.1", port: ${port}`);
  const program = `${HONO_APP} bq.handle("urn:babel:orders:created", () => {}); ${recipe}`;
  assert.deepEqual(await Promise.all([outputOf(program), get(port)]), ["published\n", "ok"]);
}, { ignore });

test("the deno serve recipe answers a request in progress on SIGTERM, and exits", async () => {
  const port = await freePort();
  const command = ["serve", "--host", "127.0.0.1", "--port", String(port)];
  const output = outputOf(HONO_APP + recipeWith("Deno.addSignalListener"), command);
  assert.deepEqual(await Promise.all([output, get(port)]), ["published\n", "ok"]);
}, { ignore });

function recipeWith(text: string): string {
  const sample = readSamples("docs/guides/recipes.md").find(({ code }) => code.includes(text));
  assert.ok(sample, `no recipe contains "${text}"`);
  return sample.code;
}

/** Returns the response's text, once the server is listening. */
function get(port: number): Promise<string> {
  return eventually(async () => await (await fetch(`http://127.0.0.1:${port}`)).text());
}

/** Runs a program with its own Redis, asserts that it exits with 0, and returns its output. */
async function outputOf(program: string, command: readonly string[] = ["run"]): Promise<string> {
  const server = await startRedis({ own: true });
  mkdirSync(`${root}.out`, { recursive: true });
  const folder = mkdtempSync(`${root}.out/recipe-`);
  try {
    const file = `${folder}/main.ts`;
    writeFileSync(file, `const url = ${JSON.stringify(server.url)};${SETUP}${program}`);
    const { code, stdout, stderr } = await child("deno", [...command, "-A", file]);
    assert.equal(code, 0, stderr);
    return stdout;
  } finally {
    rmSync(folder, { recursive: true });
    await server.stop();
  }
}
