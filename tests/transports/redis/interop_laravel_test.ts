/**
 * Runs the shared interoperability suite between `transports/redis/` and a real Laravel worker on
 * the same server. Laravel uses only the `zset` layout.
 *
 * @module
 * @level short
 */

import { absentRedis } from "../../fixtures/brokers/mod.ts";
import { absentLaravel, startLaravel } from "../../fixtures/interop/laravel.ts";
import { interopTests } from "../../fixtures/interop/suite.ts";

const ignore = await absentRedis() || await absentLaravel();

interopTests(ignore, ["zset"], () => ({
  name: "Laravel",
  firstAttempt: 1,
  deadLetters: false,
  ungatedRelease: true,
}), startLaravel);
