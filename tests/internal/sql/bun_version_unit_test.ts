/**
 * Tests the warning about `Bun.sql` before Bun 1.4.4 (`internal/sql/bun_version.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { warnOfOldBun } from "../../../internal/sql/bun_version.ts";
import { captureConsoleWarnings } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const BUN_SQL = { driver: "Bun.sql", options: { adapter: "postgres" } };
const CASES = [
  { ...BUN_SQL, userAgent: "Bun/1.3.12", warns: true },
  { ...BUN_SQL, userAgent: "Bun/1.4.3", warns: true },
  { ...BUN_SQL, userAgent: "Bun/1.4.4", warns: false },
  { ...BUN_SQL, userAgent: "Bun/1.4.10", warns: false },
  { ...BUN_SQL, userAgent: "Bun/1.10.0", warns: false },
  { driver: "postgres", options: {}, userAgent: "Bun/1.4.3", warns: false },
];

for (const { driver, options, userAgent, warns } of CASES) {
  test(`a ${driver} client on ${userAgent} gets ${warns ? "one" : "no"} warning`, async () => {
    const client = { options };
    const warnings = await captureConsoleWarnings(() => {
      warnOfOldBun(client, { navigator: { userAgent } });
      warnOfOldBun(client, { navigator: { userAgent } });
    });
    assert.equal(warnings.length, warns ? 1 : 0);
  });
}
