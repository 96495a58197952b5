/**
 * Tests that an empty answer says so if it comes from a companion that `bq` has guessed.
 *
 * @module
 * @level short
 */

import { BabelQueue, memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { createHandler } from "../../cli/inspector/inspector.ts";
import { Site } from "../../cli/inspector/site.ts";
import { test } from "../fixtures/harness.ts";
import { assertExitCode } from "./command.ts";
import { ORDER, Shop } from "./shop.ts";

const HINT = /No companion store was specified.*--companion or set BQ_COMPANION/;

test("a command that finds nothing doubts a guessed companion, but not a named one", async () => {
  const guessed = new Shop();
  const named = new Shop({ options: { queue: "orders", companion: true } });
  const lines = [
    "jobs list",
    "jobs list --state failed",
    "jobs list --state failed --json",
    "jobs show export-1",
    "jobs cancel export-1 --yes",
    "schedules list",
    "schedules run nightly --yes",
    "schedules remove nightly --yes",
    "timers list",
    "timers drop orders --yes",
    "timers now orders --yes",
    "peek orders --timers",
    "workers",
  ];
  for (const line of lines) {
    const expected = await named.bq(line);
    const { stdout, stderr } = assertExitCode(await guessed.bq(line), expected.code);
    assert.match(stderr, HINT, line);
    assert.doesNotMatch(expected.stderr, HINT, line);
    assert.equal(stdout, expected.stdout, line);
  }
});

test("a command that finds a job in a guessed companion gives no hint", async () => {
  const shop = new Shop();
  const bq = new BabelQueue(memory({ store: shop.store }), { queue: "orders", companion: true });
  await new Jobs(bq).publish(ORDER, {}, { messageId: "export-1", delayMs: 60_000 });
  await bq.close();
  for (const line of ["jobs list --state waiting", "jobs show export-1", "timers list"]) {
    assert.doesNotMatch(assertExitCode(await shop.bq(line)).stderr, HINT, line);
  }
});

test("an empty page of the inspector doubts a guessed companion, but not a named one", async () => {
  const bq = new BabelQueue(memory(), { queue: "orders", companion: true });
  const paths = [
    "jobs",
    "jobs?state=failed",
    "jobs?id=export-1",
    "messages?queue=orders&timers=true",
    "workers",
  ];
  try {
    for (const guessesCompanion of [true, false]) {
      const handler = createHandler(new Site(bq, { authorize: () => true }, { guessesCompanion }));
      for (const path of paths) {
        const page = await handler(new Request(`http://localhost/${path}`));
        assert.equal(HINT.test(await page.text()), guessesCompanion, path);
      }
    }
  } finally {
    await bq.close();
  }
});
