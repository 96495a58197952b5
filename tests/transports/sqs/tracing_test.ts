/**
 * Tests that the messages of one batch keep their own traces (`transports/sqs/client.ts`), although
 * OpenTelemetry's instrumentation of the AWS SDK writes the active trace into all of them, and that
 * the edits of a client's own middleware still reach SQS.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { SQSClient } from "@aws-sdk/client-sqs";
import type { SqsClient } from "@bq/sqs";
import { bytes } from "../../fixtures/bytes.ts";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";
import { bareClient } from "./harness.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

const traceparentOf = (digit: string): string => `00-${digit.repeat(32)}-${digit.repeat(16)}-01`;
/** The headers of the request in which the batch happens to be sent. */
const ACTIVE = { traceparent: traceparentOf("9"), tracestate: "v=9", baggage: "tenant=9" };

/** The new value of each attribute. `null` removes the attribute. */
type Edits = Readonly<Record<string, string | null>>;

function editEntries(input: object, edits: Edits): void {
  for (const { MessageAttributes = {} } of Object(input).Entries ?? []) {
    for (const [name, StringValue] of Object.entries(edits)) {
      if (StringValue === null) delete MessageAttributes[name];
      else MessageAttributes[name] = { DataType: "String", StringValue };
    }
  }
}

function addMiddleware(client: SQSClient, edits: Edits): void {
  client.middlewareStack.add((next) => (request) => {
    editEntries(request.input, edits);
    return next(request);
  }, { step: "initialize" });
}

function valuesOf(attributes: Record<string, { StringValue?: string | undefined }>): object {
  return Object.fromEntries(
    Object.entries(attributes).map(([name, { StringValue }]) => [name, StringValue]),
  );
}

/** Like the instrumentation, changes each entry in place before the command's middleware runs. */
function instrument(client: SqsClient): SqsClient {
  return {
    send(command, options) {
      editEntries(Object(command).input, ACTIVE);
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
        stored[Body] = valuesOf(MessageAttributes);
      }
      assert.deepEqual(stored, { withBaggage, withoutBaggage, untraced: ACTIVE });
    }),
  { ignore },
);

/** The headers with which the message is published. It has no `tracestate`. */
const OWN = {
  traceparent: traceparentOf("1"),
  b3: `${"1".repeat(32)}-${"1".repeat(16)}`,
  baggage: "tenant=1",
  email: "a@b.test",
};

const MIDDLEWARES: readonly { outcome: string; edits: Edits; expected: object }[] = [
  {
    outcome: "can mask one attribute and remove another",
    edits: { email: "masked", baggage: null },
    expected: { traceparent: OWN.traceparent, b3: OWN.b3, email: "masked" },
  },
  {
    outcome: "can change the baggage",
    edits: { baggage: "tenant=hidden" },
    expected: { ...OWN, baggage: "tenant=hidden" },
  },
  {
    outcome: "can remove the trace",
    edits: { traceparent: null, b3: null, baggage: null },
    expected: { email: OWN.email },
  },
  {
    outcome: "cannot replace a message's trace with the active one",
    edits: { ...ACTIVE, b3: "9-9" },
    expected: OWN,
  },
  {
    outcome: "cannot replace a message's trace even if it does not write traceparent",
    edits: { b3: "9-9", baggage: ACTIVE.baggage },
    expected: OWN,
  },
  {
    outcome: "can mask and remove attributes even if it also writes the active trace",
    edits: { ...ACTIVE, email: "masked", baggage: null },
    expected: { traceparent: OWN.traceparent, b3: OWN.b3, email: "masked" },
  },
];

for (const { outcome, edits, expected } of MIDDLEWARES) {
  test(
    `the middleware of an instrumented client ${outcome}`,
    () =>
      withFixture(broker().url, async (fixture) => {
        const sdk = bareClient(fixture.url);
        fixture.onClose(() => sdk.destroy());
        addMiddleware(sdk, edits);
        const client = instrument(sdk);
        const transport = await fixture.transport(fixture.make({ client }));
        await transport.publish(fixture.queue, [{ body: bytes("order"), headers: OWN }]);

        const { MessageAttributes = {} } = await fixture.take();
        assert.deepEqual(valuesOf(MessageAttributes), expected);
      }),
    { ignore },
  );
}
