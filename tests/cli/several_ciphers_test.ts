/**
 * Tests a config with two `gdpr` plugins, each with its own key and field
 * (`cli/setup/application.ts`).
 *
 * @module
 * @level short
 */

import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import { assertExitCode } from "./command.ts";
import { ORDER, Shop } from "./shop.ts";

/** JavaScript would print the number as `1.5`. */
const DATA = '{"card":{"limit":1.50},"account":{"limit":2.50}}';

for (const fields of [["card", "account"], ["account", "card"]]) {
  test(`an edit encrypts, and --reveal decrypts, with the plugins for ${fields}`, async () => {
    const plugins = fields.map((field) =>
      gdpr({
        cipher: new AesGcmCipher(new Uint8Array(32).fill(field.length)),
        schemas: mapProvider({
          [ORDER]: { properties: { [field]: { "x-gdpr-sensitive": true } } },
        }),
      })
    );
    const shop = new Shop({ plugins });
    assertExitCode(await shop.bq(["publish", ORDER, DATA]));
    await shop.fail();

    const edits = "--set card.owner=Ada-L --set account.owner=Bob-M";
    assertExitCode(await shop.bq(`dlq edit orders.dlq --yes ${edits}`));

    assert.doesNotMatch((await shop.bodies("orders"))[0]!, /Ada-L|Bob-M/);
    const { stdout } = assertExitCode(await shop.bq("peek orders --json --reveal"));
    const expected =
      '{"card":{"limit":1.50,"owner":"Ada-L"},"account":{"limit":2.50,"owner":"Bob-M"}}';
    assert.ok(stdout.includes(expected), stdout);
  });
}
