/**
 * Tests how `otel()` treats an unknown option (`otel/plugin.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { otel } from "@bq/core/otel";
import { withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

test("otel() warns about an unknown option, and lists the valid options", () =>
  withClient({}, ({ bq, seen }) => {
    bq.use(otel({ contrct: "1.9", relation: "link" } as never));
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["optionIgnored"]);
    assert.match(seen.of("warning")[0]!.message, /'contrct'; valid options are contract/);
    return Promise.resolve();
  }));
