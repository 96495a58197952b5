/**
 * Tests that `defineTransport()` (`transports/kit/define_transport.ts`) removes duplicate warnings
 * about a connection setting.
 *
 * @module
 * @level unit
 */

import { memory } from "@bq/core";
import {
  ConnectionError,
  defineTransport,
  systemClock,
  type TransportContext,
} from "@bq/core/transport";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";

test("repeated calls of open() emit a 'setting' warning once, and other warnings every time", async () => {
  const { policy, capabilities } = memory();
  const open = (context: TransportContext) => {
    context.emit({ type: "warning", code: "setting", message: "'db' has no effect" });
    context.emit({ type: "warning", code: "transport", message: "it is down" });
    return Promise.reject(new ConnectionError("refused"));
  };
  const transport = defineTransport({ name: "down", policy, capabilities, open } as never);
  const codes: string[] = [];
  const context: TransportContext = {
    clock: systemClock,
    random: () => 0,
    bytes: (length) => new Uint8Array(length),
    emit: (event) => {
      if (event.type === "warning") codes.push(event.code);
    },
  };
  for (let attempt = 0; attempt < 2; attempt++) await assert.rejects(transport.open(context));
  assert.deepEqual(codes, ["setting", "transport", "transport"]);
});
