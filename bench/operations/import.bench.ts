/**
 * Compares the CPU time of `bq import` with that of a script that parses each line of an export and
 * pushes its body to Redis. Each run is a new process (`import_program.ts`).
 *
 * The command reads the file twice, because it checks every line before it sends the first.
 *
 * @module
 */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { EnvelopeCodec } from "@bq/core/codec";
import { startRedis } from "../../tests/fixtures/brokers/redis.ts";
import { RespClient } from "../../tests/fixtures/brokers/resp.ts";
import { URN } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { ORDER_SIZES, orderOf } from "../support/orders.ts";

const ROUNDS = 3;
const MESSAGE_COUNTS = { small: 20_000, large: 500 } as const;
const PROGRAM = fileURLToPath(new URL("./import_program.ts", import.meta.url));

const broker = await startRedis({ own: true });
const server = await RespClient.connect(broker.port);
const folder = mkdtempSync(join(tmpdir(), "bq-bench-"));
const path = join(folder, "orders.ndjson");

function* exportLines(count: number, lineCount: number): Generator<string> {
  for (let serial = 0; serial < count; serial++) {
    const message = EnvelopeCodec.make(URN, orderOf(serial, lineCount), { queue: "orders" });
    const body = EnvelopeCodec.encode(message);
    const line = { queue: "orders", id: message.meta.id, urn: URN, headers: {}, body };
    yield `${JSON.stringify(line)}\n`;
  }
}

async function importCpuUs(task: "bare" | "bq", count: number): Promise<number> {
  await server.text("FLUSHALL");
  const args = [...platform === "deno" ? ["run", "-A"] : [], PROGRAM, task, path, broker.url];
  const cpuUs = Number(execFileSync(process.execPath, args, { encoding: "utf8" }));
  assert.equal(Number(await server.text("LLEN", "orders")), count);
  return cpuUs;
}

console.log(`Import on ${platform}, ${ROUNDS} rounds: times as much CPU time`);
for (const size of ["small", "large"] as const) {
  const count = MESSAGE_COUNTS[size];
  writeFileSync(path, [...exportLines(count, ORDER_SIZES[size])].join(""));
  const ratio = await ratioInTurn(
    ROUNDS,
    () => importCpuUs("bq", count),
    () => importCpuUs("bare", count),
  );
  report(`bq import / script, ${count} ${size} orders`, ratio);
}

rmSync(folder, { recursive: true });
await server.close();
await broker.stop();
