/**
 * Tests that credentials alone never make `deno task test:live` (`tests/live/`) use a cloud
 * account. The user must also opt in with a `BQ_LIVE_*` variable. A local server stands in for AWS.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { child, test } from "../fixtures/harness.ts";
import { withHttp } from "../fixtures/http.ts";

test("with credentials but no opt-in, test:live fails, names both opt-in variables and sends no request", async () => {
  let requests = 0;
  const refuse = (): Response => {
    requests++;
    return new Response(null, { status: 403 });
  };
  await withHttp(refuse, async (endpoint) => {
    const { code, stdout } = await child("deno", ["task", "test:live", "--no-check"], {
      timeoutMs: 120_000,
      env: {
        AWS_ACCESS_KEY_ID: "test",
        AWS_SECRET_ACCESS_KEY: "test",
        AWS_REGION: "us-east-1",
        AWS_ENDPOINT_URL: endpoint,
        AWS_EC2_METADATA_DISABLED: "true",
      },
    });
    assert.deepEqual({ code, requests }, { code: 1, requests: 0 });
    assert.match(stdout, /set BQ_LIVE_SQS .* or BQ_LIVE_SERVICE_BUS /);
    assert.match(stdout, /\b0 passed \| 1 failed/);
  });
});
