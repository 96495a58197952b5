/**
 * The warnings of `bq` when a variable, a later option or JSON overrules what the operator has typed.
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
const OWN = "amqp://127.0.0.1:1/own";
const OTHER = "amqp://127.0.0.1:1/other";
const BQ_COMPANION = "sqlite:own.db";

test("a variable that redirects a command is named, and one that agrees is not", async () => {
  const cwd = folderWithConfig({ url: OWN, options: { companion: memoryCompanion() } });
  const lines: [string, Record<string, string>, string?][] = [
    ["--config bq.config.js", { BQ_URL: OTHER }, "BQ_URL"],
    ["--config bq.config.js", { BQ_COMPANION }, "BQ_COMPANION"],
    [`--url ${OTHER}`, { BQ_COMPANION }, "BQ_COMPANION"],
    ["--config bq.config.js", { BQ_URL: "amqp://ops:made-up@127.0.0.1:1/own" }],
    [`--url ${OWN}`, { BQ_COMPANION }],
    [`--url ${OTHER} --companion ${BQ_COMPANION}`, { BQ_COMPANION }],
    ["--json", { BQ_URL: OTHER, BQ_COMPANION }],
  ];
  for (const [line, env, named] of lines) {
    const { stderr } = await runBq(`timers list ${line}`.split(" "), { cwd, env });
    const warning = /^warning: (?:--url overrides .* still comes from )?(BQ_\w+)/m.exec(stderr);
    assert.deepEqual({ line, named: warning?.[1] }, { line, named });
  }
});

const EDITS = {
  "--set zip=10115": { warnings: 1, sent: { zip: 10115 } },
  "--set version=1.10": { warnings: 1, sent: { version: 1.1 } },
  '--set version="1.10"': { warnings: 0, sent: { version: "1.10" } },
  "--set price=1.50 --set count=2": { warnings: 0, sent: { price: 1.5, count: 2 } },
  '--patch {"a":1} --patch {"b":1}': { warnings: 1, sent: { b: 1 } },
};

for (const [line, { warnings, sent }] of Object.entries(EDITS)) {
  test(`dlq edit ${line} gives ${warnings} warnings`, async () => {
    const order = { zip: "01011", price: 2 };
    const shop = await new Shop().fail(order, order);
    const { stderr } = assertExitCode(await shop.bq(`dlq edit orders.dlq --yes ${line}`));
    assert.equal(stderr.match(/^warning.*--(set|patch)/gm)?.length ?? 0, warnings);
    assert.deepEqual((await shop.data("orders"))[0], { ...order, ...sent });
  });
}
