/**
 * Runs the shared worker crash tests on `transports/rabbitmq/`. They kill a worker at each step of
 * processing a message, and check that no message is lost.
 *
 * @module
 * @level long
 */

import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { rabbitmqFixture } from "./scenario.ts";
import { workerCrashTests } from "../../fixtures/chaos/worker_crash_suite.ts";

const ignore = await absentRabbitmq({ own: true });
const fixture = rabbitmqFixture(ignore, brokerOfFile(ignore, () => startRabbitmq({ own: true })));

workerCrashTests(fixture, "nothing is lost when a RabbitMQ worker is killed");
