/**
 * Fails `deno task test:live` if no service is configured, because a run without tests would pass.
 *
 * @module
 * @level live
 */

import { environment, test } from "../fixtures/harness.ts";

if (!environment("BQ_LIVE_SQS") && !environment("BQ_LIVE_SERVICE_BUS")) {
  test("live: BQ_LIVE_SQS or BQ_LIVE_SERVICE_BUS is set", () => {
    throw new Error(
      "Cannot run the live tests: set BQ_LIVE_SQS to a URL such as sqs://eu-central-1, " +
        "or BQ_LIVE_SERVICE_BUS to a connection string",
    );
  });
}
