/**
 * The transport suite on a real Artemis.
 *
 * @module
 */

import { testTransport } from "@bq/core/testing";
import { artemisHarness, FEATURES } from "./harness.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { IS_WHOLE_SUITE, test } from "../../fixtures/harness.ts";

const ignore = await absentArtemis({ own: IS_WHOLE_SUITE });
const broker = brokerOfFile(ignore, () => startArtemis({ own: IS_WHOLE_SUITE }));
const run: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

testTransport(run, "artemis", () => artemisHarness(broker()), FEATURES);
