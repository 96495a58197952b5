/**
 * Tests that the messages of one batch keep their own traces (`transports/sqs/client.ts`), although
 * OpenTelemetry's instrumentation of the AWS SDK writes the active trace into all of them.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { SqsClient } from "@bq/sqs";
import { bytes } from "../../fixtures/bytes.ts";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

const traceparentOf = (digit: string): string => `00-${digit.repeat(32)}-${digit.repeat(16)}-01`;
/** The headers of the request in which the batch happens to be sent. */
const ACTIVE = { traceparent: traceparentOf("9"), tracestate: "v=9", baggage: "tenant=9" };

/** Like the instrumentation, changes each entry in place before the command's middleware runs. */
function instrument(client: SqsClient): SqsClient {
  return {
    send(command, options) {
      for (const { MessageAttributes = {} } of Object(command).input.Entries ?? []) {
        for (const [name, StringValue] of Object.entries(ACTIVE)) {
          MessageAttributes[name] = { DataType: "String", StringValue };
        }
      }
      return client.send(command, options);
    },
  };
}

test(
  "an instrumented SDK writes its trace and baggage only into messages without a traceparent",
  () =>
    withFixture(broker().url, async (fixture) => {
      const transport = await fixture.transport(fixture.make({ client: instrument(fixture.sdk) }));
      const withBaggage = {
        traceparent: traceparentOf("1"),
        tracestate: "v=1",
        baggage: "tenant=1",
      };
      const withoutBaggage = { traceparent: traceparentOf("2") };
      await transport.publish(
        fixture.queue,
        Object.entries({ withBaggage, withoutBaggage, untraced: {} })
          .map(([name, headers]) => ({ body: bytes(name), headers })),
      );

      const stored: Record<string, unknown> = {};
      for (let n = 0; n < 3; n++) {
        const { Body, MessageAttributes = {} } = await fixture.take();
        stored[Body] = Object.fromEntries(
          Object.entries(MessageAttributes).map(([name, { StringValue }]) => [name, StringValue]),
        );
      }
      assert.deepEqual(stored, { withBaggage, withoutBaggage, untraced: ACTIVE });
    }),
  { ignore },
);
