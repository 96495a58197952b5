/**
 * Tests that a client without `gdpr()` searches large and endless schemas for marks in bounded
 * work (`runtime/api/marks.ts`). A _mark_ is the schema keyword `x-gdpr-sensitive`.
 *
 * @module
 * @level short
 */

import { BabelQueue, defineMessage, memory, type Plugin } from "@bq/core";
import { AesGcmCipher, allowUnencrypted, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import type { StandardSchema } from "@bq/core/types";
import assert from "node:assert/strict";
import * as v from "valibot";
import { z } from "zod";
import * as mini from "zod/mini";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:trees:planted";
const REFUSAL = /has no gdpr\(\) plugin/;

/** Publishes an empty payload. The transport is renamed, because `memory()` is exempt. */
async function publishWith(schema: StandardSchema<object>, plugin?: Plugin): Promise<void> {
  const bq = new BabelQueue(Object.defineProperty(memory(), "name", { value: "broker" }));
  if (plugin) bq.use(plugin);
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

const MARK = { "x-gdpr-sensitive": true };
const secret = mini.string().check(mini.meta(MARK));
const withField = (field: mini.ZodMiniType) => mini.object({ email: mini.optional(field) });

function gdprFor(urn: string): Plugin {
  const schemas = mapProvider({ [urn]: { properties: { email: MARK } } });
  return gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) });
}

for (
  const [where, field] of Object.entries({
    "from a check": secret,
    "from the registry": mini.string().register(mini.globalRegistry, MARK),
    "before another check": secret.check(mini.maxLength(99)),
    "behind lazy()": mini.lazy(() => secret),
    "in a list of alternatives": mini.array(mini.union([mini.number(), secret])),
    "at the end of a pipe": mini.pipe(mini.string(), secret),
  })
) {
  test(`a zod/mini mark ${where} needs gdpr() with its URN, or a waiver`, async () => {
    const schema = withField(field);
    await assert.rejects(publishWith(schema), REFUSAL);
    await assert.rejects(publishWith(schema, gdprFor("urn:babel:a:b")), /no schema for this URN/);
    await publishWith(schema, gdprFor(URN));
    await publishWith(schema, allowUnencrypted([URN]));
  });
}

test("a zod/mini schema without an effective mark is published", async () => {
  const endless = (): mini.ZodMiniType => withField(mini.lazy(endless));
  const throwingDefault = mini._default(mini.string(), () => {
    throw new Error("no request");
  });
  await publishWith(withField(endless()));
  await publishWith(withField(mini.object({ name: throwingDefault })));
  await publishWith(withField(secret.check(mini.meta({ "x-gdpr-sensitive": false }))));
  await publishWith(mini.omit(withField(secret), { email: true }));
});
