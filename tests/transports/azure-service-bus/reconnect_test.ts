/**
 * Tests reconnecting (`transports/azure-service-bus/connection.ts`). A proxy in front of the
 * simulated service _cuts_ (closes) connections or _stalls_ (stops forwarding) them. The worker
 * must reconnect, and lose no confirmed message. The test bodies are in
 * `tests/fixtures/chaos/socket_suite.ts`.
 *
 * @module
 * @level short
 */

import { proxyTest } from "../../fixtures/chaos/fixture.ts";
import { URN } from "../../fixtures/chaos/plan.ts";
import {
  cutOverAndOver,
  socketTests,
  uncertainPublishTest,
} from "../../fixtures/chaos/socket_suite.ts";
import { serviceBusFixture } from "./scenario.ts";

const chaos = serviceBusFixture();

uncertainPublishTest(chaos, (text) => text.includes(`"job":"${URN}"`));
proxyTest(
  chaos,
  "no message is lost if the connection is cut repeatedly",
  (scenario, proxy) => cutOverAndOver(scenario, 100, () => proxy.cut()),
);
socketTests(chaos, {
  cut: "an idle worker whose connection was cut",
  stalled: "its connection was stalled",
  broker: "broker",
});
