/**
 * Workers on RabbitMQ that are killed at every step of a message: nothing is lost.
 *
 * @module
 */

import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { rabbitmqFixture } from "./scenario.ts";
import { workerCrashTests } from "../../fixtures/chaos/worker_crash_suite.ts";

const ignore = await absentRabbitmq({ own: true });
workerCrashTests(rabbitmqFixture(ignore, brokerOfFile(ignore, () => startRabbitmq({ own: true }))));
