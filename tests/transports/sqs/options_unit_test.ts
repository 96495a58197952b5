/**
 * The type of the option `clientOptions`.
 *
 * @module
 * @level unit
 */

import type { SQSClientConfig } from "@aws-sdk/client-sqs";
import { sqs } from "@bq/sqs";
import { test } from "../../fixtures/harness.ts";

test("sqs: `clientOptions` takes the SDK's own type, and no unknown name", () => {
  const url = "sqs://us-east-1";
  const clientOptions: SQSClientConfig = { profile: "shop", retryMode: "standard" };
  sqs({ url, clientOptions });
  // @ts-expect-error: the option is `profile`.
  sqs({ url, clientOptions: { profil: "shop" } });
});
