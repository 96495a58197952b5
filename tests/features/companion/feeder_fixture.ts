/**
 * Sets up a fair queue's feeder without a worker, so that a test decides when it releases an entry.
 * The _line_ is the backlog of the queue "default" in the companion's store.
 *
 * @module
 */

import { linkOf } from "../../../features/companion/admin.ts";
import type { Demand } from "../../../features/companion/fair/demand.ts";
import { Feeder } from "../../../features/companion/fair/feeder.ts";
import type { Link } from "../../../features/companion/link.ts";
import { type AddResult, Line } from "../../../features/companion/fair/line.ts";
import type { BabelQueue } from "@bq/core";
import type { CompanionWorker } from "../../../runtime/delivery/worker_link.ts";
import { bytes } from "../../fixtures/bytes.ts";

/** Fills a line, and creates the feeder of an idle worker that wants one message at a time. */
export async function setUpFeeder(
  bq: BabelQueue,
  bodies: readonly string[],
): Promise<{ link: Link; line: Line; entries: AddResult["entries"]; feeder: Feeder }> {
  const link = await linkOf(bq);
  const line = new Line(link, "default");
  const { entries } = await line.add(bodies.map((body) => ({
    delivery: { queue: "default", body: bytes(body), headers: {}, counting: {} },
    key: "a",
    hasHadTurn: false,
    goesToFront: false,
  })));
  line.confirm(entries.filter((entry) => entry !== undefined));
  const shares = { skipsBefore: () => 0 };
  const demand = {
    wanted: 1,
    ahead: 0,
    pace: 0,
    unservedMs: Infinity,
    shares,
  } as unknown as Demand;
  const worker = { options: { flow: {} } } as CompanionWorker;
  return { link, line, entries, feeder: new Feeder(link, { line, demand, worker }, () => {}) };
}
