/**
 * Tests that a client without `gdpr()` searches large and endless schemas for marks in bounded
 * work (`runtime/api/marks.ts`). A _mark_ is the schema keyword `x-gdpr-sensitive`.
 *
 * @module
 * @level short
 */

import { BabelQueue, defineMessage, memory } from "@bq/core";
import type { StandardSchema } from "@bq/core/types";
import assert from "node:assert/strict";
import * as v from "valibot";
import { z } from "zod";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:trees:planted";
const REFUSAL = /has no gdpr\(\) plugin/;

/** Publishes an empty payload. The transport is renamed, because `memory()` is exempt. */
async function publishWith(schema: StandardSchema<object>): Promise<void> {
  const bq = new BabelQueue(Object.defineProperty(memory(), "name", { value: "broker" }));
  try {
    await bq.publish(defineMessage(URN, schema), {});
  } finally {
    await bq.close();
  }
}

/** Returns a schema whose getter builds a new schema on each call. */
function endlessTree(isMarked: boolean): v.GenericSchema<object> {
  return v.object({
    get child() {
      return v.optional(endlessTree(isMarked));
    },
    get name() {
      return v.optional(v.pipe(v.string(), v.metadata({ "x-gdpr-sensitive": isMarked })));
    },
  });
}

/** Returns a schema that would have 2^depth leaves if its shared parts were copied. */
function sharedTree(isMarked: boolean, depth: number): z.ZodType<object, object> {
  let tree: z.ZodType<object, object> = z.object({
    name: z.string().meta({ "x-gdpr-sensitive": isMarked }),
  });
  for (let level = 0; level < depth; level++) {
    tree = z.object({ left: tree.optional(), right: tree.optional() });
  }
  return tree;
}

test("an endless valibot schema is refused only if it has a mark", async () => {
  await publishWith(endlessTree(false));
  await assert.rejects(publishWith(endlessTree(true)), REFUSAL);
});

test("a zod schema with many shared parts is refused only if it has a mark", async () => {
  await publishWith(sharedTree(false, 30));
  await assert.rejects(publishWith(sharedTree(true, 3)), REFUSAL);
});

test("a shared zod schema's mark does not count if every use overrides it", async () => {
  const marked = z.string().optional().meta({ "x-gdpr-sensitive": true });
  const unmark = (): typeof marked => marked.meta({ "x-gdpr-sensitive": false });
  await publishWith(z.object({ first: unmark(), second: unmark() }));
});
