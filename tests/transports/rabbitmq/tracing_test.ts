/**
 * Tests that `transports/rabbitmq/` carries OpenTelemetry trace context through a retry and into a
 * dead letter.
 *
 * @module
 * @level short
 */

import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { assertCarried } from "../../otel/carried.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

test("RabbitMQ: baggage and tracestate survive a retry and a dead letter", async () => {
  await withFixture(broker(), async ({ transport, queue }) => {
    const carriesHeaders = true;
    await assertCarried(transport(), queue, carriesHeaders);
  });
}, { ignore, timeoutMs: 120_000 });
