/**
 * Tests when `FirstPublishes` (`transports/artemis/connecting/first_publishes.ts`) checks a name
 * again. `names_test.ts` tests the check itself on a real broker.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { ConnectionError } from "@bq/core/transport";
import { FirstPublishes } from "../../../../transports/artemis/connecting/first_publishes.ts";
import type { Management } from "../../../../transports/artemis/connecting/management.ts";
import type { BrokerConnection, Watcher } from "../../../../transports/artemis/connection.ts";
import { test } from "../../../fixtures/harness.ts";

const ANSWERS = [
  {
    what: "a name that has its queue is not checked again",
    queryOne: () => Promise.resolve('{"data":[{"name":"orders","routingType":"ANYCAST"}]}'),
    isCheckedAgain: false,
  },
  {
    what: "a name whose check a stopping broker refused is checked again",
    queryOne: () => Promise.reject(new Error("IDGenerator has been stopped")),
    isCheckedAgain: true,
  },
];

for (const { what, queryOne, isCheckedAgain } of ANSWERS) {
  test(`${what} on the next connection`, async () => {
    const watchers: Watcher[] = [];
    const connection = { up: true, watch: (watcher: Watcher) => watchers.push(watcher) };
    const checks = new FirstPublishes(
      connection as unknown as BrokerConnection,
      { isUnavailable: false, queryOne } as unknown as Management,
      fakeClock(),
    );
    checks.announce("orders");
    assert.equal(await checks.check("orders"), undefined);
    assert.equal(checks.needsCheck("orders"), false);

    for (const watcher of watchers) watcher.down(new ConnectionError("lost"));

    assert.equal(checks.needsCheck("orders"), isCheckedAgain);
  });
}
