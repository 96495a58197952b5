/**
 * What release 0.4.0 stored opens whole: on Redis and SQLite.
 *
 * @module
 * @level short
 */

import { testStored } from "./stored.ts";

await testStored(false);
