/**
 * Tests the error for an unset value in `clientOptions` that erases a setting of the transport
 * (`transports/sqs/transport.ts`).
 *
 * Without a region or credentials, the AWS SDK queries the instance metadata service. So the tests
 * that erase those settings call the check directly, and never open a transport.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { sqs, type SqsOptions } from "@bq/sqs";
import { resolveOptions } from "../../../transports/sqs/options.ts";
import { assertNoErasedSettings } from "../../../transports/sqs/transport.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";
import { CREDENTIALS } from "./harness.ts";

const SETTINGS: SqsOptions = {
  url: "sqs://eu-central-1?endpoint=http://127.0.0.1:1/own",
  credentials: CREDENTIALS,
};

function check(options: SqsOptions, clientOptions: object): void {
  assertNoErasedSettings(resolveOptions({ ...options, clientOptions }));
}

test("sqs: open() rejects an endpoint that clientOptions erases, and sends no request", async () => {
  const paths: string[] = [];
  // This handler answers every request itself, so nothing is sent.
  const handle = ({ path }: { path: string }): Promise<object> => {
    paths.push(path);
    return Promise.resolve({ response: { statusCode: 200, headers: {}, body: bytes("{}") } });
  };
  const clientOptions = { requestHandler: { handle }, endpoint: undefined };
  const transport = sqs({ ...SETTINGS, clientOptions });
  await assert.rejects(transport.open(context()).finally(() => transport.close()), {
    code: "invalid_option",
    message: /erase these settings of the transport: endpoint\./,
  });
  assert.deepEqual(paths, []);
});

for (
  const { what, clientOptions, names } of [
    { what: "an undefined region", clientOptions: { region: undefined }, names: "region" },
    { what: "an empty endpoint", clientOptions: { endpoint: "" }, names: "endpoint" },
    {
      what: "an undefined endpoint and undefined credentials",
      clientOptions: { endpoint: undefined, credentials: undefined },
      names: "endpoint, credentials",
    },
  ]
) {
  test(`sqs: clientOptions with ${what} are refused`, () => {
    assert.throws(
      () => check(SETTINGS, clientOptions),
      new RegExp(`erase these settings of the transport: ${names}\\.`),
    );
  });
}

test("sqs: undefined values in clientOptions that erase nothing are accepted", () => {
  const clientOptions = { region: undefined, endpoint: undefined, credentials: undefined };
  assert.doesNotThrow(() => check({}, clientOptions));
});

test("sqs: values in clientOptions that replace the settings are accepted", () => {
  const clientOptions = { region: "us-west-2", endpoint: "http://127.0.0.1:1/other" };
  assert.doesNotThrow(() => check(SETTINGS, clientOptions));
});
