/**
 * Tests how the companion reports a large write whose halves fail
 * (`transports/redis/companion/split_calls.ts`).
 *
 * @module
 * @level unit
 */

import { PublishUncertainError } from "@bq/core/transport";
import assert from "node:assert/strict";
import { sendInHalves } from "../../../transports/redis/companion/split_calls.ts";
import { test } from "../../fixtures/harness.ts";

const REFUSED = new Error("OOM");
const LOST = new PublishUncertainError("the connection was lost");

/** Sends each item in its own call, which fails if the item is an error. */
function sendEach(...items: (Error | "stored")[]): Promise<readonly unknown[]> {
  return sendInHalves(
    items,
    () => Infinity,
    (part) => part[0] instanceof Error ? Promise.reject(part[0]) : Promise.resolve(part),
  );
}

test("a split write is uncertain if one part fails and another may be applied", async () => {
  await assert.rejects(sendEach("stored", REFUSED), { code: "publish_uncertain", message: /OOM/ });
  await assert.rejects(sendEach(REFUSED, LOST), { code: "publish_uncertain" });
  await assert.rejects(sendEach(REFUSED, REFUSED, REFUSED, "stored"), {
    code: "publish_uncertain",
  });
});

test("a split write is refused if every part is", async () => {
  await assert.rejects(sendEach(REFUSED, REFUSED, REFUSED), (error) => error === REFUSED);
});
