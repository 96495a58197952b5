/**
 * Tests the inspector's metric `bq_inspector_companion_up` (`cli/inspector/metrics.ts`).
 *
 * @module
 * @level short
 */

import { inspector } from "@bq/cli/inspector";
import assert from "node:assert/strict";
import { withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

test("a scrape has bq_inspector_companion_up 1 while the companion responds", () =>
  withClient({ companion: true }, async ({ bq }) => {
    const handler = inspector(bq, { authorize: () => true, queues: ["shop"] });
    const response = await handler(new Request("http://localhost/metrics"));
    assert.match(await response.text(), /^bq_inspector_companion_up 1$/m);
  }));
