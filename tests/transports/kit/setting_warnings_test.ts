/**
 * The shell passes on a warning about a setting once, however often the transport tries to open.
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

test("repeated attempts to open warn once of a setting, and each time of anything else", async () => {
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
    emit: (event) => void (event.type === "warning" && codes.push(event.code)),
  };
  for (let attempt = 0; attempt < 2; attempt++) await assert.rejects(transport.open(context));
  assert.deepEqual(codes, ["setting", "transport", "transport"]);
});
