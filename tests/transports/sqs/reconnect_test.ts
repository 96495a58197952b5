/**
 * Tests that a worker reconnects to ElasticMQ (`transports/sqs/connection.ts`) and loses no
 * message.
 *
 * @module
 * @level short
 */

import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { proxyTest } from "../../fixtures/chaos/fixture.ts";
import { cutOverAndOver } from "../../fixtures/chaos/socket_suite.ts";
import { sqsFixture } from "./scenario.ts";

const ignore = await absentSqs();
const chaos = sqsFixture(ignore, brokerOfFile(ignore, () => startSqs()));

proxyTest(
  chaos,
  "no message is lost when a worker's connections are cut repeatedly",
  (scenario, proxy) => cutOverAndOver(scenario, 100, () => proxy.cut()),
);
