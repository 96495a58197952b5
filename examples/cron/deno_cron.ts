/**
 * A schedule on several instances, with `Deno.cron`. It ticks every minute.
 * Run it twice with: deno run -A --unstable-cron examples/cron/deno_cron.ts [redis://localhost:6379/0] [queue]
 *
 * @module
 */

/// <reference lib="deno.unstable" />

import { tick, work } from "./service.ts";

const schedule = new AbortController();
// A repeat within half a minute still names the same tick.
const options = { signal: schedule.signal, backoffSchedule: [1_000, 5_000] };
Deno.cron("report", "* * * * *", options, () => tick(60_000));
await work(() => schedule.abort());
