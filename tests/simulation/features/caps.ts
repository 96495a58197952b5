/**
 * The scenarios that the feature simulation adds for _shared caps_ (`concurrency.shared`), which
 * limit the handlers of all workers together. `features.ts` chooses among them.
 *
 * @module
 */

import { decodeEntries } from "../../../features/companion/limits/cap_record.ts";
import { addDeploy, timersOf } from "./fair.ts";
import type { World } from "./world.ts";

/** Caps the handlers of each tenant. */
export function addKeyCap(world: World): void {
  const { chance, settings } = world;
  const perKey = chance.pick([1, 2, 3]);
  settings.shared = { perKey };
  // The progress rule must know the local limit, so set it to what would be its default.
  settings.perKey ??= { perKey: perKey + 1, lookAhead: chance.pick([10, 100]) };
  settings.concurrency = Math.max(settings.concurrency, settings.perKey.perKey);
  addContention(world);
}

/** Caps all handlers. The cap may be below the number of workers, which must then take turns. */
export function addTotalCap(world: World): void {
  const { chance, settings } = world;
  const max = Math.max(chance.pick([1, 2, 3, 5]), settings.shared?.perKey ?? 1);
  settings.shared = { ...settings.shared, max };
  addContention(world);
}

/** Starts several workers, and gives them enough slow messages to compete for permits. */
function addContention(world: World): void {
  const { chance, settings } = world;
  settings.fleetSize = chance.pick([2, 3, 4]);
  const atMs = chance.pick([0, world.drawTimeMs()]);
  const durationsMs = chance.pick([[200], [20, 1_500], [200, 200, 200, 20_000]]);
  for (let n = 0; n < 12; n++) world.addWork("slow 1", atMs, chance.pick(durationsMs));
}

/** Replaces the workers one at a time. The new ones may have lower or higher caps. */
export function addCapChange(world: World): void {
  const { chance, settings } = world;
  const step = chance.pick([-1, 0, 1]);
  const changed = Object.entries(settings.shared!).map((
    [name, cap],
  ) => [name, Math.max(1, cap + step)]);
  // The first workers start at time 0.
  world.plan(1, () => {
    settings.shared = Object.fromEntries(changed);
    addDeploy(world, false);
  });
}

/** Cuts one worker off from the companion, while the others can still reach it. */
export function addCutOff(world: World): void {
  const { chance, stores, workers } = world;
  const period = world.drawPeriod([5_000, 9_000, 25_000]);
  const how = chance.pick(["down", "hangs", "isUncertain"] as const);
  world.plan(period.fromMs, () => {
    const client = chance.pick(workers.filter(({ isWorking }) => isWorking));
    if (client) stores.begin({ store: "companion", how, client, ...period });
  });
}

/** Makes handlers go on after an abort, for less than the minute that their permits last. */
export function addOverruns({ chance, works }: World): void {
  const overrunMs = chance.pick([500, 3_000]);
  for (const work of works) work.overrunMs = overrunMs;
}

/** Returns a line of the trace for each cap's record that a companion call writes or removes. */
export function describeCapWrites(
  method: string,
  args: readonly unknown[],
  answer: unknown,
): string[] {
  return timersOf(method, args).flatMap(({ id, data }, index) => {
    if (!id.startsWith("cap ")) return [];
    const cap = id.slice(0, 8);
    if (method === "remove") return `removes ${cap}`;
    if (!(answer as boolean[])[index]) return `loses the race for ${cap}`;
    const entries = decodeEntries(data)!.map(({ worker, held, wanted }) =>
      `${worker.slice(0, 4)} holds ${held} and wants ${wanted}`
    );
    return `writes ${cap}: ${entries.join(", ")}`;
  });
}
