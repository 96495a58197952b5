/**
 * Tests that `bq` warns when something overrides what the operator typed: an environment variable
 * (`cli/setup/session.ts`), a repeated option, or JSON parsing (`cli/files/data_changes.ts`).
 *
 * @module
 * @level short
 */

import { memoryCompanion } from "@bq/core/companion";
import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, folderWithConfig, runBq } from "./command.ts";
import { Shop } from "./shop.ts";

// Listing timers does not connect to the broker.
const CONFIG_URL = "amqp://127.0.0.1:1/own";
const OTHER_URL = "amqp://127.0.0.1:1/other";
const BQ_COMPANION = "sqlite:own.db";

interface EnvironmentCase {
  readonly what: string;
  readonly flags: string;
  readonly env: Record<string, string>;
  readonly warnsOf?: string;
}

const ENVIRONMENTS: readonly EnvironmentCase[] = [
  {
    what: "BQ_URL overrides the broker of --config",
    flags: "--config bq.config.js",
    env: { BQ_URL: OTHER_URL },
    warnsOf: "BQ_URL",
  },
  {
    what: "BQ_COMPANION overrides the companion of --config",
    flags: "--config bq.config.js",
    env: { BQ_COMPANION },
    warnsOf: "BQ_COMPANION",
  },
  {
    what: "--url names another broker while BQ_COMPANION is set",
    flags: `--url ${OTHER_URL}`,
    env: { BQ_COMPANION },
    warnsOf: "BQ_COMPANION",
  },
  {
    what: "BQ_URL only adds a login to the config's URL",
    flags: "--config bq.config.js",
    env: { BQ_URL: "amqp://ops:made-up@127.0.0.1:1/own" },
  },
  { what: "--url names the config's broker", flags: `--url ${CONFIG_URL}`, env: { BQ_COMPANION } },
  {
    what: "--companion repeats BQ_COMPANION",
    flags: `--url ${OTHER_URL} --companion ${BQ_COMPANION}`,
    env: { BQ_COMPANION },
  },
  {
    what: "neither --config nor --url is passed",
    flags: "--json",
    env: { BQ_URL: OTHER_URL, BQ_COMPANION },
  },
];

for (const { what, flags, env, warnsOf } of ENVIRONMENTS) {
  test(`if ${what}, bq warns of ${warnsOf ?? "no variable"}`, async () => {
    const cwd = folderWithConfig({ url: CONFIG_URL, options: { companion: memoryCompanion() } });
    const { stderr } = await runBq(`timers list ${flags}`.split(" "), { cwd, env });
    const warning = /^warning: (?:--url overrides .* still comes from )?(BQ_\w+)/m.exec(stderr);
    assert.equal(warning?.[1], warnsOf);
  });
}

const EDITS = {
  // A string field becomes a number.
  "--set zip=10115": { warnings: 1, sent: { zip: 10115 } },
  // A reader drops the trailing zero of a new field.
  "--set version=1.10": { warnings: 1, sent: { version: 1.1 } },
  '--set version="1.10"': { warnings: 0, sent: { version: "1.10" } },
  // `price` is already a number, and parsing does not change the text of `count`.
  "--set price=1.50 --set count=2": { warnings: 0, sent: { price: 1.5, count: 2 } },
  // Only the last patch is applied.
  '--patch {"a":1} --patch {"b":1}': { warnings: 1, sent: { b: 1 } },
};

for (const [flags, { warnings, sent }] of Object.entries(EDITS)) {
  const outcome = warnings === 0 ? "does not warn" : "warns once for two messages";
  test(`dlq edit ${flags} sets ${JSON.stringify(sent)}, and ${outcome}`, async () => {
    const order = { zip: "01011", price: 2 };
    const shop = await new Shop().fail(order, order);
    const { stderr } = assertExitCode(await shop.bq(`dlq edit orders.dlq --yes ${flags}`));
    assert.equal(stderr.match(/^warning.*--(set|patch)/gm)?.length ?? 0, warnings);
    assert.deepEqual((await shop.data("orders"))[0], { ...order, ...sent });
  });
}
