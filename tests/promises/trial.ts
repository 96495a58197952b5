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

/** The client configurations that the workers run with. See `features.ts`. */
export const FEATURES = [
  "plain",
  "batches",
  "two kinds of batches",
  "batches alongside a plain handler",
  "perKey",
  "a limit for the queue",
  "a limit by key",
  "a shared limit",
  "the breaker",
  "retries with delays",
  "the plugins together",
] as const;

/**
 * The events that are paired with every feature. A _killer_ is a message that kills its worker, and
 * a _broken_ message always fails. A 429, an outage and a long wait come from the service that the
 * handlers call. See `events.ts`.
 */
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

/** The companion has separate trials, with an extra event that kills its store. */
export const COMPANION = "the companion";
export const STORE_KILL = "a kill of the store";

/** The event of `outbox_path/`: its processes are killed, and its servers restart. */
export const OUTBOX_FAULTS = "faults on the outbox's path";

/** The values of a worker's `concurrency`. */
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

/** The features and numbers of handlers that an event is combined with. */
interface Range {
  readonly features: readonly Feature[];
  readonly handlers: readonly Handlers[];
}

/** The events whose cost to healthy messages is counted, and the ranges that show that cost. */
export const COST_EVENTS: Readonly<Record<CostEvent, Range>> = {
  // With one handler or a rate limit, messages run alone anyway.
  "a kill": { features: FEATURES.filter((name) => !isRateLimit(name)), handlers: [10, 200] },
  "three kills": { features: FEATURES, handlers: HANDLERS },
  // With the other features, a worker is meant to keep messages that wait for a key, a limit or a
  // batch.
  "a long job": { features: ["plain", "the breaker", "retries with delays"], handlers: [1, 10] },
  "a blocked event loop": { features: ["plain", "the breaker"], handlers: [1] },
  "a silent drop": { features: FEATURES, handlers: HANDLERS },
  // With few handlers, most workers soon wait for their broker, which gives the event loop a turn.
  "handlers that compute": { features: ["plain"], handlers: [200] },
};

/** One queue with its workers, and the event that disrupts them. */
export interface Trial {
  readonly setUp: SetUpName;
  readonly feature: Feature | typeof COMPANION;
  readonly event:
    | typeof EVENTS[number]
    | CostEvent
    | "brief pauses"
    | typeof STORE_KILL
    | typeof OUTBOX_FAULTS;
  readonly handlers: Handlers;
}

/**
 * On Redis, the worker itself must keep requeued messages in order, even if the queue resumes while
 * a receive is still pending.
 */
const BRIEF_PAUSES = (["redis legacy", "redis zset"] as const)
  .map((setUp): Trial => ({ ...pausedKeysOn(setUp), event: "brief pauses" }));

/** The slowest events, whose trials are the first to be left out. */
const SLOW_EVENTS: readonly Trial["event"][] = [
  "a long wait",
  "a killer",
  "a restart of the broker",
];

/** Returns a seed's trials, except the companion's. Each seed combines the pairs differently. */
export function trialsOf(seed: number): Trial[] {
  const trials = [...SET_UPS.map(pausedKeysOn), ...BRIEF_PAUSES, ...costTrialsOf(seed)];
  const grid = gridOf(seed)
    .sort((a, b) => SLOW_EVENTS.indexOf(b.event) - SLOW_EVENTS.indexOf(a.event));
  const trialsPerPair = new Map<string, number>();
  const countPairs = (trial: Trial, step: number): void =>
    pairsOf(trial).forEach((pair) =>
      trialsPerPair.set(pair, (trialsPerPair.get(pair) ?? 0) + step)
    );
  for (const trial of [...trials, ...grid]) countPairs(trial, 1);
  // Leave out a trial if other trials cover all of its pairs.
  for (const trial of grid) {
    if (pairsOf(trial).every((pair) => trialsPerPair.get(pair)! > 1)) countPairs(trial, -1);
    else trials.push(trial);
  }
  return trials;
}

/** Returns the companion's trials. Each setup gets a killer, a killed store and one other event. */
export function companionTrialsOf(seed: number): Trial[] {
  const others = EVENTS.filter((event) => event !== "a killer");
  return SET_UPS.flatMap((setUp, setUpIndex) =>
    (["a killer", STORE_KILL, others[(seed + setUpIndex) % others.length]!] as const).map((
      event,
      eventIndex,
    ) => ({
      setUp,
      feature: COMPANION,
      event,
      handlers: HANDLERS[(seed + setUpIndex + eventIndex) % HANDLERS.length]!,
    }))
  );
}

/** Returns the short run's trials. Each broker has a killed worker, and `perKey` with pauses. */
export function shortTrials(): Trial[] {
  // A quorum queue needs a virtual host, which the shared broker does not have.
  const setUps = SET_UPS.filter((setUp) => setUp !== "rabbitmq quorum" && setUp !== "sqs lambda");
  const byBroker = Map.groupBy(setUps, (setUp) => setUp.split(" ")[0]);
  return [
    ...[...byBroker.values()].flatMap((brokerSetUps): Trial[] => [
      { setUp: brokerSetUps[0]!, feature: "plain", event: "a kill", handlers: 10 },
      pausedKeysOn(brokerSetUps.at(-1)!),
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

/** Returns true if the trial itself kills workers, so that no message is the cause. */
export function killsFromOutside({ event }: Trial): boolean {
  return event === "a kill" || event === "three kills";
}

/** A pause requeues the messages that are waiting for their key, and they must stay in order. */
function pausedKeysOn(setUp: SetUpName): Trial {
  return { setUp, feature: "perKey", event: "pauses", handlers: 10 };
}

/** Returns one trial for each setup and feature. */
function gridOf(seed: number): Trial[] {
  const chance = new Chance(seed);
  const setUpRanks = shuffledIndexes(SET_UPS.length, chance);
  const featureRanks = shuffledIndexes(FEATURES.length, chance);
  const eventIndexes = shuffledIndexes(EVENTS.length, chance);
  // There are more setups and more features than events, so each of them meets every event.
  return SET_UPS.flatMap((setUp, setUpIndex) =>
    FEATURES.map((feature, featureIndex) => ({
      setUp,
      feature,
      event: EVENTS[
        eventIndexes[(setUpRanks[setUpIndex]! + featureRanks[featureIndex]!) % EVENTS.length]!
      ]!,
      handlers:
        HANDLERS[(setUpRanks[setUpIndex]! + 2 * featureRanks[featureIndex]!) % HANDLERS.length]!,
    }))
  );
}

/** Returns one trial for each setup and cost event. Together, they cover each event's range. */
function costTrialsOf(seed: number): Trial[] {
  const chance = new Chance(seed);
  return Object.entries(COST_EVENTS).flatMap(([event, { features, handlers }]) =>
    shuffledIndexes(SET_UPS.length, chance).map((rank, setUpIndex) => ({
      setUp: SET_UPS[setUpIndex]!,
      feature: features[rank % features.length]!,
      event: event as CostEvent,
      handlers: handlers[(seed + setUpIndex) % handlers.length]!,
    }))
  );
}

function pairsOf({ setUp, feature, event, handlers }: Trial): string[] {
  const parts = [setUp, feature, event, handlers];
  return parts.flatMap((first, at) => parts.slice(at + 1).map((second) => `${first}, ${second}`));
}

function shuffledIndexes(length: number, chance: Chance): number[] {
  const drawn = Array.from({ length }, (_, at) => ({ at, rank: chance.next() }));
  return drawn.sort((a, b) => a.rank - b.rank).map(({ at }) => at);
}
