/**
 * Tests how the worker treats a message that the version gate stops.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { Delivery } from "@bq/core/transport";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  DEFAULT_BODY,
  envelope,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

/** Delivers one message with an unsupported native version. */
async function gated(
  delivery: Partial<Delivery>,
  look: (transport: ScriptedTransport, events: readonly object[]) => void,
): Promise<void> {
  const transport = new ScriptedTransport();
  await withClient({ transport, deadLetter: true }, async ({ bq, clock, seen }) => {
    await bq.connect();
    bq.handle(URN, () => assert.fail("a gated message met a handler"));
    transport.put("shop", DEFAULT_BODY, { schemaVersion: "2", ...delivery });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(seen.of("failed"), []);
    look(transport, seen.of("gated"));
  });
}

test("the event of a gated message has nothing from its body, not even the count", async () => {
  await gated({ body: bytes(envelope({ attempts: "5" })) }, (_, events) => {
    assert.deepEqual(events, [{
      level: "warn",
      type: "gated",
      version: "2",
      route: "babelqueue:unsupported-schema-version:2",
      queue: "shop",
      urn: "",
      messageId: "",
      attempt: 1,
    }]);
  });
});

test("the event of a gated message has the broker's count", async () => {
  await gated({ counting: { floor: 3 } }, (_, events) => {
    assert.deepEqual(events.map((event) => (event as { attempt: number }).attempt), [4]);
  });
});

// Contract: C58, C123, G21.
test("the worker does not parse a gated body, and forwards an unreadable one unchanged", async () => {
  const unreadable = new Proxy(bytes(DEFAULT_BODY), {
    get(target, name) {
      if (name === "length") return target.length;
      // A promise asks what it resolves with whether it is a promise.
      return name === "then" ? undefined : assert.fail(`'${String(name)}' was read of ${target}`);
    },
  });
  await gated({ body: unreadable }, ({ settled }, events) => {
    assert.equal(events.length, 1);
    assert.equal(settled.length, 1);
    const { settlement } = settled[0]!;
    assert.ok(settlement.kind === "deadLetter");
    assert.deepEqual([settlement.reason, settlement.queue], ["gated", "shop.dlq"]);
    assert.equal(settlement.record, unreadable);
  });
});

// Contract: G26.
test("a gated event cuts a long version at 64 characters, in its route too", async () => {
  const rows: readonly [schemaVersion: unknown, version: string, route: string][] = [
    ["9".repeat(64), "9".repeat(64), "9".repeat(64)],
    ["9".repeat(65), `${"9".repeat(64)}...`, `${"9".repeat(64)}...`],
    ["\u{1f600}".repeat(65), `${"\u{1f600}".repeat(64)}...`, `${"%F0%9F%98%80".repeat(64)}...`],
    ["2 beta/ü", "2 beta/ü", "2%20beta%2F%C3%BC"],
    [true, "true", "true"],
  ];
  for (const [schemaVersion, version, route] of rows) {
    await gated({ schemaVersion }, (_, [event]) => {
      const emitted = event as { version: string; route: string };
      assert.equal(emitted.version, version);
      assert.equal(emitted.route, `babelqueue:unsupported-schema-version:${route}`);
    });
  }
});
