/**
 * Rule 11: whatever a history has done to a job, `erase` leaves none of its data, and no part that
 * a parent would trust. It comes after the end of a history, so it changes nothing that a seed draws.
 *
 * @module
 */

import { CALM_MS } from "./retries.ts";
import type { World } from "./world.ts";

const RULE = "11 an erased job keeps no data";

export async function eraseJobs(world: World): Promise<void> {
  const { jobs, clock } = world.producer;
  const works = [...world.byId.values()].filter(({ isJob }) => isJob);
  if (works.length === 0) return;
  world.rules.length = 0;
  await clock.sleep(CALM_MS);
  await Promise.all(works.filter(({ parent }) => !parent).map(({ id }) => jobs!.erase(id!)));
  await Promise.all(works.map(async (work) => {
    const status = await jobs!.status(work.id!);
    if (status === undefined) return;
    const hasData = (status.result ?? status.progress ?? status.error) !== undefined;
    const states = work.parent ? ["cancelled"] : ["cancelled", "done"];
    if (hasData || !states.includes(status.state)) {
      world.broken(RULE, `${work} is ${JSON.stringify(status)}`);
    }
  }));
}
