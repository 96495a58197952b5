/**
 * Runs the shared transport suite against `transports/azure-service-bus/`, on queues without
 * sessions. The _peer_ (`peer/`) simulates the service.
 *
 * @module
 * @level short
 * @portable smoke
 * @slow
 */

import { testTransport } from "@bq/core/testing";
import { brokerOfFile } from "../../fixtures/brokers/lifetime.ts";
import { test } from "../../fixtures/harness.ts";
import { FEATURES, peerHarness } from "./harness.ts";
import { absentPeer, startPeer } from "./peer/mod.ts";
import { withSignatures } from "./signatures.ts";

const ignore = absentPeer();
const peer = brokerOfFile(ignore, () => startPeer());

testTransport(
  (name, fn) => test(name, () => withSignatures(fn), { ignore }),
  "service bus",
  () => peerHarness(peer(), false),
  FEATURES,
);
