/**
 * Runs the shared transport test suite on the memory transport (`transports/memory/`).
 *
 * @module
 * @level unit
 * @portable short
 */

import { testTransport } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import { FEATURES, memoryHarness } from "./harness.ts";

testTransport(test, "memory", memoryHarness, FEATURES);
