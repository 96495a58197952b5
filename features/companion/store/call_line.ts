/**
 * Joins requests into few calls of the store, where they are known to go to the same place.
 *
 * A store may choose its server by the async context of the caller, as a pool does that routes by tenant. Unless it
 * names its place, each request is therefore a call of its own, made in the context of its caller.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { isWorkerd } from "../../../internal/util/workerd.ts";
import { isFullError } from "../../../transports/kit/rules.ts";
import { afterOtherCall, type StoreCalls } from "./store_calls.ts";

/** The most requests and bytes of one call. A larger request travels alone. */
const MAX_REQUESTS = 500;
const MAX_BYTES = 1_048_576;
/** The most calls at a time to an unknown place. More would time out while they wait for a connection of a pool. */
const MAX_CALLS = 10;
/** A store that takes this many milliseconds to fail is silent, and each further call would wait as long. */
const SILENT_MS = 1_000;

/** What the line needs to know of a request. */
export interface Ticket {
  /** Requests with the same id take effect in their order. */
  readonly id: string;
  readonly bytes?: number;
  /** Requests with the same caller may share a call wherever it goes. Their ids must be unique. */
  readonly caller?: object | undefined;
  /** True for a write that a full store must take too, because a message cannot end without it. */
  readonly evenIfFull?: boolean | undefined;
}

interface Waiting<Request, Answer> extends PromiseWithResolvers<Answer>, Ticket {
  readonly request: Request;
}

/** What a line does with its requests. */
export interface LineOptions<Request, Answer> {
  /** Makes one call, and returns the answers in order. `evenIfFull` is true when all of their tickets say so. */
  call(requests: Request[], evenIfFull: boolean): Promise<readonly Answer[]>;
  /** True keeps an id from being twice in a call. */
  readonly isDistinct?: boolean;
  /** Returns the store's error, for a call that answers with it instead of rejecting. */
  errorIn?(answer: Answer): Error | undefined;
}

/** Makes one call at a time to each known place, so that no request times out behind the others. */
export class CallLine<Request, Answer> {
  readonly #calls: Pick<StoreCalls, "place">;
  readonly #clock: Clock;
  readonly #options: LineOptions<Request, Answer>;
  /** The requests without an answer, by their place, or else by their caller. */
  readonly #lanes: Map<object, Set<Waiting<Request, Answer>>> = new Map();
  /** The last request of each id that goes to an unknown place. */
  readonly #last: Map<string, Promise<unknown>> = new Map();
  /** The calls to an unknown place that wait for one of those under way. */
  readonly #turns: Set<PromiseWithResolvers<void>> = new Set();
  #underWay = 0;

  constructor(
    calls: Pick<StoreCalls, "place">,
    clock: Clock,
    options: LineOptions<Request, Answer>,
  ) {
    this.#calls = calls;
    this.#clock = clock;
    this.#options = options;
  }

  ask(request: Request, ticket: Ticket): Promise<Answer> {
    const { place } = this.#calls;
    const key = place ?? ticket.caller;
    if (key === undefined) return this.#askAlone(request, ticket);
    const waiting = { ...Promise.withResolvers<Answer>(), ...ticket, request };
    if (this.#lanes.get(key)?.add(waiting) === undefined) {
      this.#lanes.set(key, new Set([waiting]));
      void this.#run(key, place !== undefined);
    }
    return waiting.promise;
  }

  async #run(key: object, isPlace: boolean): Promise<void> {
    const lane = this.#lanes.get(key)!;
    // The other requests of this moment come first.
    await undefined;
    // A full store refuses a whole call for one new timer. What it must take then goes again, without the rest.
    const again: Waiting<Request, Answer>[] = [];
    while (lane.size > 0 || again.length > 0) {
      const batch = again.length > 0 ? again.splice(0) : this.#takeBatch(lane);
      const requests = batch.map(({ request }) => request);
      const evenIfFull = batch.every((one) => one.evenIfFull);
      const goesAgain = (one: Ticket, error: unknown): boolean =>
        !evenIfFull && one.evenIfFull === true && isFullError(error);
      try {
        const answers = await this.#watched(
          () =>
            isPlace ? this.#options.call(requests, evenIfFull) : this.#inTurn(requests, evenIfFull),
          lane,
        );
        for (const [at, one] of batch.entries()) {
          if (goesAgain(one, this.#options.errorIn?.(answers[at]!))) again.push(one);
          else one.resolve(answers[at]!);
        }
      } catch (error) {
        for (const one of batch) {
          if (goesAgain(one, error)) again.push(one);
          else one.reject(error);
        }
      }
    }
    this.#lanes.delete(key);
  }

  #takeBatch(lane: Set<Waiting<Request, Answer>>): Waiting<Request, Answer>[] {
    const [batch, ids] = [[] as Waiting<Request, Answer>[], new Set<string>()];
    let bytes = 0;
    for (const one of lane) {
      bytes += one.bytes ?? 0;
      if (batch.length === MAX_REQUESTS || (batch.length > 0 && bytes > MAX_BYTES)) break;
      if (ids.has(one.id)) continue;
      if (this.#options.isDistinct) ids.add(one.id);
      lane.delete(one);
      batch.push(one);
    }
    return batch;
  }

  #askAlone(request: Request, { id, evenIfFull = false }: Ticket): Promise<Answer> {
    const answer = afterOtherCall(this.#last.get(id), this.#clock)
      .then(async () => (await this.#inTurn([request], evenIfFull))[0]!);
    const forget = (): unknown => this.#last.get(id) === last && this.#last.delete(id);
    const last: Promise<unknown> = answer.then(forget, forget);
    this.#last.set(id, last);
    return answer;
  }

  async #inTurn(requests: Request[], evenIfFull: boolean): Promise<readonly Answer[]> {
    // A request that has ended would never pass its turn on.
    if (isWorkerd()) return await this.#options.call(requests, evenIfFull);
    if (this.#underWay < MAX_CALLS) this.#underWay++;
    else {
      const turn = Promise.withResolvers<void>();
      this.#turns.add(turn);
      await turn.promise;
    }
    try {
      return await this.#watched(() => this.#options.call(requests, evenIfFull), this.#turns);
    } finally {
      const [next] = this.#turns;
      if (next && this.#turns.delete(next)) next.resolve();
      else this.#underWay--;
    }
  }

  /** Makes a call. If the store is silent, those that wait behind it fail too. */
  async #watched(
    call: () => Promise<readonly Answer[]>,
    behind: Set<{ reject(error: unknown): void }>,
  ): Promise<readonly Answer[]> {
    const sinceMs = this.#clock.elapsed();
    const failed = (error: unknown): void => {
      if (error === undefined || this.#clock.elapsed() - sinceMs < SILENT_MS) return;
      for (const { reject } of behind) reject(error);
      behind.clear();
    };
    try {
      const answers = await call();
      failed(answers.map((answer) => this.#options.errorIn?.(answer)).find(Boolean));
      return answers;
    } catch (error) {
      failed(error);
      throw error;
    }
  }
}
