/**
 * The window of a worker on Artemis.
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

const make = (): Transport => artemis(broker().url);

returnTests("Artemis", ignore, make);
lookAheadTests("Artemis", ignore, make);
