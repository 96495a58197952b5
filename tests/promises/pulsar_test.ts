/**
 * The six promises on Pulsar.
 *
 * @module
 * @level short
 * @slow
 */

import { absentPulsar, startPulsar } from "../fixtures/brokers/mod.ts";
import { ledgerTests } from "./suite.ts";

await ledgerTests("pulsar", await absentPulsar({ own: true }), (own) => startPulsar({ own }));
