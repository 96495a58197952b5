/**
 * Tests the type of `clientOptions` (`transports/sqs/options.ts`). The type checker makes the
 * assertions.
 *
 * @module
 * @level unit
 */

import type { SQSClientConfig } from "@aws-sdk/client-sqs";
import { sqs } from "@bq/sqs";
import { test } from "../../fixtures/harness.ts";

test("sqs: the type of clientOptions accepts SQSClientConfig, but no unknown option", () => {
  const url = "sqs://us-east-1";
  const clientOptions: SQSClientConfig = { profile: "shop", retryMode: "standard" };
  sqs({ url, clientOptions });
  // @ts-expect-error: the option is `profile`.
  sqs({ url, clientOptions: { profil: "shop" } });
});
