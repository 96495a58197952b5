/**
 * Tests how the transport copes with emulators that behave differently from Service Bus
 * (`transports/azure-service-bus/connection.ts` and `admin/admin.ts`). The _peer_ (`peer/`), a
 * simulated service, imitates their quirks.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { managementUrl } from "../../../transports/azure-service-bus/admin/admin.ts";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { test } from "../../fixtures/harness.ts";
import { numberedMessages, peerTests } from "./fixture.ts";

const peerTest = peerTests();

peerTest(
  "a client connects and publishes even if its login check gets no reply",
  async (fixture) => {
    // The peer ignores the login check of a policy with this name.
    await fixture.call("policy", "unanswered", { key: "key", rights: ["Send"] });
    const { bq } = fixture.client({}, { credentials: { username: "unanswered", password: "key" } });
    await bq.publish(SAMPLE_URN, {});
    assert.equal((await fixture.messages()).length, 1);
  },
);

peerTest("size() stops with a warning if every peek returns the same page", async (fixture) => {
  const { bq, seen } = fixture.client();
  await bq.publishMany(numberedMessages(3));
  assert.equal((await bq.size()).ready, 3);
  assert.match(seen.of("warning").at(-1)!.message, /returned the same page/);
}, { repeatsPeeks: true });

test("managementUrl() uses port 5300 only for an emulator on the default AMQP port", () => {
  // The second argument says whether the endpoint is an emulator.
  assert.equal(managementUrl("sb://localhost/", true, "q"), "http://localhost:5300/q");
  assert.equal(managementUrl("sb://[::1]:5672/", true, "q"), "http://[::1]:5300/q");
  assert.equal(managementUrl("sb://localhost:6000/", true, "q"), "http://localhost:6000/q");
  assert.equal(managementUrl("sb://shop.example/", false, "q"), "https://shop.example/q");
});
