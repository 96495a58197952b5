/**
 * Tests how `bq export --out` writes a large export, and how it reports one that ends early.
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { orders, Shop } from "./shop.ts";

const EXIT_FAILED = 1;
const EXIT_INTERRUPTED = 130;
const EXPORT = "export orders.dlq --out saved";

/** An export reads this many messages from the broker before it writes any of them. */
const PAGE_SIZE = 250;

function savedText(shop: Shop): string {
  return readFileSync(join(shop.cwd, "saved"), "utf8");
}

/** Creates a shop with a page of dead letters, whose broker calls `end` after it has listed them. */
async function shopThatEndsWith(end: () => void): Promise<Shop> {
  const { store } = await new Shop().fail(...orders(PAGE_SIZE));
  const transport: Transport = memory({ store });
  const peek = transport.peek!.bind(transport);
  transport.peek = async function* (...args) {
    yield* peek(...args);
    end();
  };
  return new Shop({ transport: () => transport });
}

test("an export of more than one batch writes each message once, in order", async () => {
  // A batch ends after 4,000,000 characters.
  const padding = "x".repeat(500_000);
  const shop = await new Shop().fail(...orders(10).map((order) => ({ ...order, padding })));

  const { stderr } = assertExitCode(await shop.bq(EXPORT));

  assert.match(stderr, /Exported 10 messages to 'saved'\./);
  const { stdout } = await shop.bq("export orders.dlq");
  assert.ok(savedText(shop) === stdout, "the file differs from the export to standard output");
});

test("an interrupted export saves and counts the messages that it has read", async () => {
  const controller = new AbortController();
  const { signal } = controller;
  const shop = await shopThatEndsWith(() => {
    controller.abort();
    signal.throwIfAborted();
  });

  const ran = assertExitCode(await shop.bq(`${EXPORT} --json`, { signal }), EXIT_INTERRUPTED);

  assert.deepEqual(valuesIn(ran), [{ file: "saved", done: PAGE_SIZE, stopped: true }]);
  assert.equal(valuesIn({ stdout: savedText(shop) }).length, PAGE_SIZE);
});

test("an export that fails after some messages says that it is not complete", async () => {
  const shop = await shopThatEndsWith(() => {
    throw new Error("the broker failed");
  });

  const { stderr } = assertExitCode(await shop.bq(EXPORT), EXIT_FAILED);

  assert.match(stderr, /The export is not complete\.[^]*the broker failed/);
});
