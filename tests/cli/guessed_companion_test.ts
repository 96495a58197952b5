/**
 * Tests the hint that an empty result may come from the wrong store (`cli/text/companion_hint.ts`).
 *
 * The _companion_ stores timers, jobs and worker reports. If the user names none, `bq` _guesses_
 * that it is on the broker's own server.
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

test("a command that finds nothing suggests --companion only if the companion was guessed", async () => {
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
    const withNamed = await named.bq(line);
    const withGuessed = await guessed.bq(line);
    const context = `${line}: ${JSON.stringify({ withNamed, withGuessed }, null, 2)}`;
    assert.equal(withGuessed.code, withNamed.code, context);
    assert.match(withGuessed.stderr, HINT, context);
    assert.doesNotMatch(withNamed.stderr, HINT, context);
    assert.equal(withGuessed.stdout, withNamed.stdout, context);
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

test("an empty inspector page suggests --companion only if the companion was guessed", async () => {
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
        const hasHint = HINT.test(await page.text());
        assert.equal(hasHint, guessesCompanion, `/${path} has ${hasHint ? "a" : "no"} hint`);
      }
    }
  } finally {
    await bq.close();
  }
});
