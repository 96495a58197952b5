/**
 * The six promises on Redis.
 *
 * @module
 * @level short
 * @slow
 */

import { absentRedis, startRedis } from "../fixtures/brokers/mod.ts";
import { ledgerTests } from "./suite.ts";

await ledgerTests(
  "redis",
  await absentRedis({ own: true }),
  (own) => startRedis({ persistent: own }),
);
