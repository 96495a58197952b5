/**
 * Runs the shared tests of a worker's _window_ on Artemis (`transports/artemis/subscription.ts`).
 * The window is the messages that a worker has received, whether running or still waiting.
 *
 * @module
 * @level short
 */

import type { Transport } from "@bq/core/transport";
import { artemis } from "@bq/artemis";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { lookAheadTests, returnTests } from "../../../fixtures/window_suite.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

const createTransport = (): Transport => artemis(broker().url);

returnTests("Artemis", ignore, createTransport);
lookAheadTests("Artemis", ignore, createTransport);
