/**
 * Tests the six promises of `docs/reference/promises.md` on SQS and Lambda (`transports/sqs/`).
 *
 * Each _trial_ disrupts worker processes, and then audits what happened to every message.
 * `trial.ts` explains the titles, and `audit.ts` explains the findings of a failed trial.
 *
 * @module
 * @level short
 * @slow
 */

import { absentSqs, startSqs } from "../fixtures/brokers/mod.ts";
import { ledgerTests } from "./suite.ts";

await ledgerTests("sqs", await absentSqs(), () => startSqs());
