/**
 * Lists the ledger's _trials_. In each, one disruptive _event_ hits the workers of one _setup_: a
 * broker in one mode, such as SQS FIFO.
 *
 * The trials cover every possible pair of setup, feature, event and number of handlers. The seed
 * varies the combinations, but each setup always pairs `perKey` with pauses. On each broker, the
 * short run includes that pair and a killed worker.
 *
 * Six more events run once per setup, with the features that show their cost to healthy messages:
 *
 * - An external kill, once or three times. The trial counts repeats, and messages that ran alone
 *   although they were in at most one crash.
 * - A long job, or a blocked event loop. It counts the messages that a busy worker keeps while
 *   another is idle, unless the broker assigns keys to workers.
 * - CPU-bound handlers that never await. It counts repeats with 4 s leases, and periods of over a
 *   second of handler work in which no timer fires.
 * - Silently dropped connections. It counts the publishers and workers that do not recover within a
 *   minute.
 *
 * @module
 */

import { Chance } from "../simulation/chance.ts";

export const SET_UPS = [
  "redis legacy",
  "redis zset",
  "rabbitmq classic",
  "rabbitmq quorum",
  "kafka partition",
  "kafka key",
  "artemis",
  "pulsar shared",
  "pulsar key",
  "sqs standard",
  "sqs fifo",
  "sqs lambda",
  "service-bus plain",
  "service-bus sessions",
] as const;

export const FEATURES = [
  "plain",
  "batches",
  "two kinds of batches",
  "batches beside a plain handler",
  "perKey",
  "a limit for the queue",
  "a limit by key",
  "a shared limit",
  "the breaker",
  "retries with delays",
  "the plugins together",
] as const;

export const EVENTS = [
  "pauses",
  "a 429",
  "clean restarts",
  "a killer",
  "a broken message",
  "an outage",
  "a restart of the broker",
  "a long wait",
] as const;

/** The companion is a feature with a store that can die, and so has an event of its own. */
export const COMPANION = "the companion";
export const STORE_KILL = "a kill of the store";

export const HANDLERS = [1, 10, 200] as const;

export type SetUpName = typeof SET_UPS[number];
export type Feature = typeof FEATURES[number];
type CostEvent =
  | "a kill"
  | "three kills"
  | "a long job"
  | "a blocked event loop"
  | "a silent drop"
  | "handlers that compute";
type Handlers = typeof HANDLERS[number];

/** The features and numbers of handlers that an event is played with. */
interface Range {
  readonly features: readonly Feature[];
  readonly handlers: readonly Handlers[];
}

/** The events whose cost to healthy messages is counted, each with the range in which that cost can be seen. */
export const COST_EVENTS: Readonly<Record<CostEvent, Range>> = {
  // With one handler or a rate limit, messages run alone anyway.
  "a kill": { features: FEATURES.filter((one) => !isRateLimit(one)), handlers: [10, 200] },
  "three kills": { features: FEATURES, handlers: HANDLERS },
  // With the other features, a worker is meant to keep messages that wait for a key, a limit or a batch.
  "a long job": { features: ["plain", "the breaker", "retries with delays"], handlers: [1, 10] },
  "a blocked event loop": { features: ["plain", "the breaker"], handlers: [1] },
  "a silent drop": { features: FEATURES, handlers: HANDLERS },
  // With few handlers, most workers soon wait for their broker, which gives the event loop a turn.
  "handlers that compute": { features: ["plain"], handlers: [200] },
};

/** One queue with its workers, to which one thing happens. */
export interface Trial {
  readonly setUp: SetUpName;
  readonly feature: Feature | typeof COMPANION;
  readonly event: typeof EVENTS[number] | CostEvent | "brief pauses" | typeof STORE_KILL;
  readonly handlers: Handlers;
}

/** On Redis the order of a requeue is the worker's task, also when a pause ends before an open receive does. */
const BRIEF_PAUSES = (["redis legacy", "redis zset"] as const)
  .map((setUp): Trial => ({ ...pausedKeysOn(setUp), event: "brief pauses" }));

/** The slowest events, whose trials are the first to be left out. */
const SLOW_EVENTS: readonly Trial["event"][] = [
  "a long wait",
  "a killer",
  "a restart of the broker",
];

/** Returns all trials of a seed, apart from the companion's. Another seed combines the pairs to other trials. */
export function trialsOf(seed: number): Trial[] {
  const trials = [...SET_UPS.map(pausedKeysOn), ...BRIEF_PAUSES, ...costTrialsOf(seed)];
  const grid = gridOf(seed)
    .sort((a, b) => SLOW_EVENTS.indexOf(b.event) - SLOW_EVENTS.indexOf(a.event));
  const uses = new Map<string, number>();
  const count = (trial: Trial, step: number): void =>
    pairsOf(trial).forEach((pair) => uses.set(pair, (uses.get(pair) ?? 0) + step));
  for (const trial of [...trials, ...grid]) count(trial, 1);
  for (const trial of grid) {
    if (pairsOf(trial).every((pair) => uses.get(pair)! > 1)) count(trial, -1);
    else trials.push(trial);
  }
  return trials;
}

/** Returns the trials of the companion. On each setup a worker dies, the store dies, and one more thing happens. */
export function companionTrialsOf(seed: number): Trial[] {
  const others = EVENTS.filter((event) => event !== "a killer");
  return SET_UPS.flatMap((setUp, s) =>
    (["a killer", STORE_KILL, others[(seed + s) % others.length]!] as const).map((event, e) => ({
      setUp,
      feature: COMPANION,
      event,
      handlers: HANDLERS[(seed + s + e) % HANDLERS.length]!,
    }))
  );
}

/** Returns the trials of the short run. Each broker has a killed worker, and `perKey` with pauses. */
export function shortTrials(): Trial[] {
  // A quorum queue needs a virtual host, which the shared broker lacks.
  const setUps = SET_UPS.filter((setUp) => setUp !== "rabbitmq quorum" && setUp !== "sqs lambda");
  const byBroker = Map.groupBy(setUps, (setUp) => setUp.split(" ")[0]);
  return [
    ...[...byBroker.values()].flatMap((own): Trial[] => [
      { setUp: own[0]!, feature: "plain", event: "a kill", handlers: 10 },
      pausedKeysOn(own.at(-1)!),
    ]),
    pausedKeysOn("redis legacy"),
    { setUp: "redis legacy", feature: COMPANION, event: STORE_KILL, handlers: 200 },
  ];
}

export function titleOf({ setUp, feature, event, handlers }: Trial): string {
  return `${setUp}, ${feature}, ${event}, ${handlers} at a time`;
}

export function isRateLimit(feature: Trial["feature"]): boolean {
  return ["a limit for the queue", "a limit by key", "a shared limit"].includes(feature);
}

/** Returns true where the ledger kills workers, and no message is the cause. */
export function killsFromOutside({ event }: Trial): boolean {
  return event === "a kill" || event === "three kills";
}

/** A pause requeues the messages that wait for their key, and they must keep their place. */
function pausedKeysOn(setUp: SetUpName): Trial {
  return { setUp, feature: "perKey", event: "pauses", handlers: 10 };
}

/** Returns one trial for each setup and feature. */
function gridOf(seed: number): Trial[] {
  const chance = new Chance(seed);
  const [setUps, features, events] = [SET_UPS, FEATURES, EVENTS].map((list) =>
    shuffled(list.length, chance)
  ) as [number[], number[], number[]];
  // There are more setups and more features than events, so each of them meets every event.
  return SET_UPS.flatMap((setUp, s) =>
    FEATURES.map((feature, f) => ({
      setUp,
      feature,
      event: EVENTS[events[(setUps[s]! + features[f]!) % EVENTS.length]!]!,
      handlers: HANDLERS[(setUps[s]! + 2 * features[f]!) % HANDLERS.length]!,
    }))
  );
}

/** Returns one trial for each setup and event with a cost. The setups share the event's range among them. */
function costTrialsOf(seed: number): Trial[] {
  const chance = new Chance(seed);
  return Object.entries(COST_EVENTS).flatMap(([event, { features, handlers }]) =>
    shuffled(SET_UPS.length, chance).map((rank, s) => ({
      setUp: SET_UPS[s]!,
      feature: features[rank % features.length]!,
      event: event as CostEvent,
      handlers: handlers[(seed + s) % handlers.length]!,
    }))
  );
}

function pairsOf({ setUp, feature, event, handlers }: Trial): string[] {
  const parts = [setUp, feature, event, handlers];
  return parts.flatMap((first, at) => parts.slice(at + 1).map((second) => `${first}, ${second}`));
}

function shuffled(length: number, chance: Chance): number[] {
  const drawn = Array.from({ length }, (_, at) => ({ at, rank: chance.next() }));
  return drawn.sort((a, b) => a.rank - b.rank).map(({ at }) => at);
}
