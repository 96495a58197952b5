/**
 * Tests the six promises of `docs/reference/promises.md` on Artemis (`transports/artemis/`).
 *
 * Each _trial_ disrupts worker processes, and then audits what happened to every message.
 * `trial.ts` explains the titles, and `audit.ts` explains the findings of a failed trial.
 *
 * If a trial with a long job reports a `hoarded` message, check its entries for a retry that fell
 * due just as the first worker requeued its surplus. That is a race in the broker, which
 * `Receiver.drain` describes.
 *
 * @module
 * @level short
 * @slow
 */

import { absentArtemis, startArtemis } from "../fixtures/brokers/mod.ts";
import { ledgerTests } from "./suite.ts";

await ledgerTests("artemis", await absentArtemis({ own: true }), (own) => startArtemis({ own }));
