/**
 * A schedule on several instances, with croner. It ticks every second, so that there is something to see.
 * Run it twice with: node examples/cron/croner.ts [redis://localhost:6379/0] [queue]
 *
 * @module
 */

import { Cron } from "croner";
import { tick, work } from "./service.ts";

// Without `catch`, a publish that fails would end the process. Another instance may still publish that tick.
const options = { timezone: "UTC", catch: (error: unknown) => console.error(error) };
const schedule = new Cron("* * * * * *", options, () => tick(1_000));
await work(() => schedule.stop());
