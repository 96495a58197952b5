/**
 * The six promises on Artemis.
 *
 * @module
 * @level short
 * @slow
 */

import { absentArtemis, startArtemis } from "../fixtures/brokers/mod.ts";
import { ledgerTests } from "./suite.ts";

await ledgerTests("artemis", await absentArtemis({ own: true }), (own) => startArtemis({ own }));
