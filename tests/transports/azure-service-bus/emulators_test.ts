/**
 * Where emulators differ from the service.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { managementUrl } from "../../../transports/azure-service-bus/admin/admin.ts";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { test } from "../../fixtures/harness.ts";
import { numberedMessages, peerTests } from "./fixture.ts";

const it = peerTests();

it("a login probe without a reply does not block the connection", async (fixture) => {
  await fixture.call("policy", "unanswered", { key: "key", rights: ["Send"] });
  const { bq } = fixture.client({}, { credentials: { username: "unanswered", password: "key" } });
  await bq.publish(SAMPLE_URN, {});
  assert.equal((await fixture.messages()).length, 1);
});

it("size ends with a warning when browsing makes no progress", async (fixture) => {
  const { bq, seen } = fixture.client();
  await bq.publishMany(numberedMessages(3));
  assert.equal((await bq.size()).ready, 3);
  assert.match(seen.of("warning").at(-1)!.message, /returned the same page/);
}, { repeatsPeeks: true });

test("an emulator on the standard port has its management API on port 5300", () => {
  assert.equal(managementUrl("sb://localhost/", true, "q"), "http://localhost:5300/q");
  assert.equal(managementUrl("sb://[::1]:5672/", true, "q"), "http://[::1]:5300/q");
  assert.equal(managementUrl("sb://localhost:6000/", true, "q"), "http://localhost:6000/q");
  assert.equal(managementUrl("sb://shop.example/", false, "q"), "https://shop.example/q");
});
