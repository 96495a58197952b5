/**
 * Tests what a command does with its client's events (`cli/setup/session.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { memory } from "@bq/core";
import { captureConsoleWarnings, URN } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";
import { ScriptedTransport } from "../runtime/scripted.ts";
import { assertExitCode, folderWithConfig, runBq } from "./command.ts";

const PUBLISH = ["publish", URN, "{}"];

test("a client warning is printed with a single 'warning:' prefix", async () => {
  const transport = new ScriptedTransport({
    open: ({ emit }) => void emit({ type: "warning", code: "blocked", message: "low on disk" }),
  });
  const { stderr } = assertExitCode(await runBq(PUBLISH, { cwd: folderWithConfig({ transport }) }));
  assert.match(stderr, /^warning: code=blocked message=low on disk$/m);
});

test("a command succeeds if the config's onEvent rejects", async () => {
  const onEvent = () => Promise.reject(new Error("down"));
  const cwd = folderWithConfig({ transport: memory(), options: { onEvent } });
  const lines = await captureConsoleWarnings(async () => {
    assertExitCode(await runBq(PUBLISH, { cwd }));
  });
  assert.deepEqual(lines.map((line) => line.split("\n")[0]), [
    "BabelQueue: the onEvent callback threw Error: down",
  ]);
});
