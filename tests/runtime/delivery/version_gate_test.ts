/**
 * Tests how the worker applies the version gate (`runtime/delivery/examine.ts`) and reports it
 * (`runtime/settle/reporter.ts`).
 *
 * A message is _gated_ if the broker's metadata names an unsupported schema version. The worker
 * does not read its body, and calls no handler.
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

/**
 * Consumes one gated message, and asserts that no handler ran. `check` gets the transport and the
 * `gated` events.
 */
async function withGatedMessage(
  delivery: Partial<Delivery>,
  check: (transport: ScriptedTransport, events: readonly object[]) => void,
): Promise<void> {
  const transport = new ScriptedTransport();
  await withClient({ transport, deadLetter: true }, async ({ bq, clock, seen }) => {
    await bq.connect();
    bq.handle(URN, () => assert.fail("a gated message reached a handler"));
    transport.put("shop", DEFAULT_BODY, { schemaVersion: "2", ...delivery });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(seen.of("failed"), []);
    check(transport, seen.of("gated"));
  });
}

test("a 'gated' event takes nothing from the body, not even the attempt count", async () => {
  await withGatedMessage({ body: bytes(envelope({ attempts: "5" })) }, (_, events) => {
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

test("a 'gated' event reports attempt 4 if the broker has counted 3 earlier deliveries", async () => {
  await withGatedMessage({ counting: { floor: 3 } }, (_, events) => {
    assert.deepEqual(events.map((event) => (event as { attempt: number }).attempt), [4]);
  });
});

// Contract: C58, C123, G21.
test("the worker does not parse a gated body, and forwards an unreadable one unchanged", async () => {
  const unreadable = new Proxy(bytes(DEFAULT_BODY), {
    get(target, name) {
      if (name === "length") return target.length;
      // Resolving a promise with the body reads its `then`.
      return name === "then" ? undefined : assert.fail(`'${String(name)}' was read from ${target}`);
    },
  });
  await withGatedMessage({ body: unreadable }, ({ settled }, events) => {
    assert.equal(events.length, 1);
    assert.equal(settled.length, 1);
    const { settlement } = settled[0]!;
    assert.ok(settlement.kind === "deadLetter", `the settlement is '${settlement.kind}'`);
    assert.equal(settlement.reason, "gated");
    assert.equal(settlement.queue, "shop.dlq");
    assert.equal(settlement.record, unreadable);
  });
});

const REPORTED_VERSIONS = [
  {
    what: "keeps a version of 64 characters whole",
    schemaVersion: "9".repeat(64),
    version: "9".repeat(64),
    route: "9".repeat(64),
  },
  {
    what: "truncates a longer version to 64 characters, in its route too",
    schemaVersion: "9".repeat(65),
    version: `${"9".repeat(64)}...`,
    route: `${"9".repeat(64)}...`,
  },
  {
    what: "counts an emoji as one character when it truncates a version",
    schemaVersion: "\u{1f600}".repeat(65),
    version: `${"\u{1f600}".repeat(64)}...`,
    route: `${"%F0%9F%98%80".repeat(64)}...`,
  },
  {
    what: "percent-encodes the version only in its route",
    schemaVersion: "2 beta/ü",
    version: "2 beta/ü",
    route: "2%20beta%2F%C3%BC",
  },
  {
    what: "reports a boolean version as text",
    schemaVersion: true,
    version: "true",
    route: "true",
  },
];

// Contract: G26.
for (const { what, schemaVersion, version, route } of REPORTED_VERSIONS) {
  test(`a 'gated' event ${what}`, async () => {
    await withGatedMessage({ schemaVersion }, (_, [event]) => {
      const emitted = event as { version: string; route: string };
      assert.equal(emitted.version, version);
      assert.equal(emitted.route, `babelqueue:unsupported-schema-version:${route}`);
    });
  });
}
