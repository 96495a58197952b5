/**
 * Provides `withBroker`, which runs a real worker on a `SimulatedBroker` and a fake clock.
 *
 * Messages are identified by `n`, which counts from 0 in the order of `broker.put`.
 *
 * @module
 */

import type { BabelQueueOptions } from "@bq/core";
import { type ClientFixture, URN, withClient } from "../../fixtures/client.ts";
import { type Given, SimulatedBroker, type Traits } from "./simulated_broker.ts";

/** A client under test, with its simulated broker. */
export interface BrokerFixture extends Omit<ClientFixture, "transport"> {
  readonly broker: SimulatedBroker;
  /** The `n` of each call of the handler that was passed to `start`, in order. */
  readonly started: number[];
  /** Registers `handler` for `URN` if given, starts the worker, and advances the clock by 0 ms. */
  start(handler?: (n: number) => unknown): Promise<void>;
  /** Returns the codes of the warnings so far. */
  warnings(): string[];
}

/** A `concurrency` that runs messages one at a time, while a free slot keeps a receive pending. */
export const ONE_KEY = { max: 2, perKey: 1, key: (): string => "one" };

/** Returns a message for each letter, which is its key and its ordering unit. */
export function keyed(keys: string): Given[] {
  return [...keys].map((key) => ({ key, orderingUnit: key }));
}

/** Runs `work` with a new client, and then closes it. */
export async function withBroker(
  traits: Traits,
  options: BabelQueueOptions,
  work: (fixture: BrokerFixture) => Promise<void>,
): Promise<void> {
  const broker = new SimulatedBroker(traits);
  const started: number[] = [];
  let running: Promise<void> | undefined;
  await withClient(
    { ...options, transport: broker },
    ({ bq, clock, seen }) =>
      work({
        bq,
        clock,
        seen,
        broker,
        started,
        async start(handler) {
          if (handler) {
            bq.handle(URN, ({ n }) => {
              started.push(Number(n));
              return handler(Number(n));
            });
          }
          running = bq.run();
          await clock.advance(0);
        },
        warnings: () => seen.of("warning").map(({ code }) => code),
      }),
  );
  await running;
}
