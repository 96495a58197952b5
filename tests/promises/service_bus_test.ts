/**
 * Tests the six promises of `docs/reference/promises.md` on a local stand-in for Service Bus
 * (`transports/azure-service-bus/`).
 *
 * Each _trial_ disrupts worker processes, and then audits what happened to every message.
 * `trial.ts` explains the titles, and `audit.ts` explains the findings of a failed trial.
 *
 * @module
 * @level short
 * @slow
 */

import { absentPeer, startPeer } from "../transports/azure-service-bus/peer/mod.ts";
import { ledgerTests } from "./suite.ts";

await ledgerTests("service-bus", absentPeer(), () => startPeer());
