/**
 * Tests that flags, an alias and `defineConfig` reach the commands that use them (`cli/commands/`).
 *
 * @module
 * @level short
 */

import { defineConfig } from "@bq/cli";
import { BabelQueue, defineMessage, memory, MemoryStore } from "@bq/core";
import assert from "node:assert/strict";
import { z } from "zod";
import { URN } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";
import {
  assertExitCode,
  folderWith,
  folderWithConfig,
  programOn,
  runBq,
  Running,
  valuesIn,
} from "./command.ts";

/** Creates a folder whose config opens a broker with one dead letter in `orders.dlq`. */
async function folderWithDeadLetter(): Promise<string> {
  const store = new MemoryStore();
  const transport = () => memory({ store });
  const options = { queue: "orders", deadLetter: true, maxAttempts: 1, onEvent: () => {} };
  const bq = new BabelQueue(transport(), options);
  await bq.handle(URN, () => Promise.reject(new Error("down"))).publish(URN, {});
  await bq.consume({ waitMs: 0 });
  await bq.close();
  return folderWithConfig(defineConfig({ transport, queues: ["orders"] }));
}

test("bq contracts asyncapi puts --title and --doc-version into the document", async () => {
  const definitions = [defineMessage(URN, z.object({ id: z.number() }))];
  const cwd = folderWithConfig(defineConfig({ definitions }));
  const args = ["contracts", "asyncapi", "--title", "Shop", "--doc-version", "2.0.0"];
  const { title, version } = JSON.parse(assertExitCode(await runBq(args, { cwd })).stdout).info;
  assert.deepEqual({ title, version }, { title: "Shop", version: "2.0.0" });
});

for (const command of [["redrive"], ["edit", "--set", "note=new"]]) {
  test(`bq dlq ${command[0]} accepts --every-group on a broker without groups`, async () => {
    const cwd = await folderWithDeadLetter();
    const [letter] = valuesIn(await runBq(["dlq", "ls", "orders.dlq", "--json"], { cwd }));
    const args = ["dlq", ...command, "orders.dlq", letter.id, "--every-group", "--yes", "--json"];
    const [result] = valuesIn(assertExitCode(await runBq(args, { cwd })));
    assert.equal(result.done, 1);
  });
}

test("bq status is an alias of bq stats", async () => {
  const cwd = await folderWithDeadLetter();
  const [row] = valuesIn(assertExitCode(await runBq(["status", "orders", "--json"], { cwd })));
  assert.equal(row.queue, "orders");
  assert.equal(row.deadLetters, 1);
});

for (const { flags, write } of [{ flags: [], write: false }, { flags: ["--write"], write: true }]) {
  test(
    `${["bq serve", ...flags].join(" ")} reports write: ${write}, and exits with 0 at Ctrl-C`,
    async () => {
      const config =
        'import { memory } from "@bq/core";\nexport default { transport: () => memory() };';
      const running = new Running([...programOn("deno"), "serve", "--json", ...flags], {
        cwd: folderWith({ "bq.config.js": config }),
      });
      try {
        assert.equal(JSON.parse(await running.prints(/^\{.*\n/)).write, write);
      } finally {
        running.interrupt();
      }
      assertExitCode(await running.ended);
    },
    { sanitize: false },
  );
}
