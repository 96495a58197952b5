/**
 * The options of the plugin.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { otel } from "@bq/core/otel";
import { withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

test("otel() warns of an option that it does not have", () =>
  withClient({}, ({ bq, seen }) => {
    bq.use(otel({ contrct: "1.9", relation: "link" } as never));
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["optionIgnored"]);
    assert.match(seen.of("warning")[0]!.message, /'contrct'; valid options are contract/);
    return Promise.resolve();
  }));
