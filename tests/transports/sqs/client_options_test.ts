/**
 * Tests the warning for an unset value in `clientOptions` that erases a setting of the transport
 * (`transports/sqs/transport.ts`).
 *
 * Without a region or credentials, the AWS SDK queries the instance metadata service. So the tests
 * that erase those settings call the check directly, and never open a transport.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { TransportContext } from "@bq/core/transport";
import { sqs, type SqsOptions } from "@bq/sqs";
import { resolveOptions } from "../../../transports/sqs/options.ts";
import { warnOfErasedSettings } from "../../../transports/sqs/transport.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";
import { CREDENTIALS } from "./harness.ts";

const SETTINGS: SqsOptions = {
  url: "sqs://eu-central-1?endpoint=http://127.0.0.1:1/own",
  credentials: CREDENTIALS,
};

/** Creates a context that adds the message of each `setting` warning to `warnings`. */
function recordingContext(warnings: string[]): TransportContext {
  return context({
    emit(event) {
      if (event.type === "warning" && event.code === "setting") warnings.push(event.message);
    },
  });
}

function warningsFor(options: SqsOptions, clientOptions: object): string[] {
  const warnings: string[] = [];
  warnOfErasedSettings(resolveOptions({ ...options, clientOptions }), recordingContext(warnings));
  return warnings;
}

test("sqs: open() warns of an endpoint that clientOptions erases, and does not restore it", async () => {
  const warnings: string[] = [];
  const paths: string[] = [];
  // This handler answers every request itself, so nothing is sent.
  const handle = ({ path }: { path: string }): Promise<object> => {
    paths.push(path);
    return Promise.resolve({ response: { statusCode: 200, headers: {}, body: bytes("{}") } });
  };
  const clientOptions = { requestHandler: { handle }, endpoint: undefined };
  const transport = sqs({ ...SETTINGS, clientOptions });
  await transport.open(recordingContext(warnings)).finally(() => transport.close());

  assert.equal(warnings.length, 1);
  assert.match(warnings[0]!, /erase these settings of the transport: endpoint\./);
  // The erased endpoint has the path `/own`.
  assert.deepEqual(paths, ["/"]);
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
  test(`sqs: clientOptions with ${what} cause one warning`, () => {
    const warnings = warningsFor(SETTINGS, clientOptions);
    assert.equal(warnings.length, 1);
    assert.match(warnings[0]!, new RegExp(`erase these settings of the transport: ${names}\\.`));
  });
}

test("sqs: undefined values in clientOptions that erase nothing cause no warning", () => {
  const clientOptions = { region: undefined, endpoint: undefined, credentials: undefined };
  assert.deepEqual(warningsFor({}, clientOptions), []);
});

test("sqs: values in clientOptions that replace the settings cause no warning", () => {
  const clientOptions = { region: "us-west-2", endpoint: "http://127.0.0.1:1/other" };
  assert.deepEqual(warningsFor(SETTINGS, clientOptions), []);
});
