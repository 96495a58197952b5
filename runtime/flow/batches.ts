/**
 * Gathers the backlog's deliveries into batches, each for one call of a batch handler.
 *
 * A batch is _gathering_ until it is full or has waited for `maxWaitMs`. It is then _ready_, and
 * waits for a handler slot. It stays _open_ to new members until it is full or starts.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { BatchRoute } from "../api/batch_handler.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { Gathering } from "./prefetch.ts";

/** A batch may wait at most this fraction of the time that a broker lets a message go unsettled. */
export const BATCH_WAIT_SHARE = 0.9;

export interface Batch {
  readonly route: BatchRoute;
  /** A removal replaces the array, so a caller may go on iterating over the earlier one. */
  members: ActiveDelivery[];
  phase: { readonly is: "gathering"; readonly timer: Deadline } | { readonly is: "ready" };
}

/** The work for one handler slot. */
export type Startable = ActiveDelivery | Batch;

const READY: Batch["phase"] = { is: "ready" };

/** One worker's open batches. Each batch handler has at most one. */
export class Batches {
  readonly #env: DeliveryEnvironment;
  readonly #open: Map<BatchRoute, Batch> = new Map();
  readonly #onWaitOver: (batch: Batch) => void;

  /** @param onWaitOver Called when a batch has gathered for as long as it may. */
  constructor(env: DeliveryEnvironment, onWaitOver: (batch: Batch) => void) {
    this.#env = env;
    this.#onWaitOver = onWaitOver;
  }

  /** How many members the batches that are not yet ready have, and how many more they can take. */
  get gathering(): Gathering {
    let memberCount = 0;
    let vacancyCount = 0;
    for (const { route, members, phase } of this.#open.values()) {
      if (phase.is === "ready") continue;
      memberCount += members.length;
      vacancyCount += route.maxSize - members.length;
    }
    return { gathered: memberCount, lacking: vacancyCount };
  }

  openFor(route: BatchRoute): Batch | undefined {
    return this.#open.get(route);
  }

  allOpen(): Iterable<Batch> {
    return this.#open.values();
  }

  create(route: BatchRoute): Batch {
    const brokerLimitMs = BATCH_WAIT_SHARE * this.#env.choices.maxWaitMs;
    const waitMs = Math.min(route.maxWaitMs, brokerLimitMs);
    const timer = this.#env.deadlines.add(waitMs, () => this.#onWaitOver(batch));
    const batch: Batch = { route, members: [], phase: { is: "gathering", timer } };
    this.#open.set(route, batch);
    return batch;
  }

  addMember(batch: Batch, member: ActiveDelivery): "full" | "hasRoom" {
    member.batch = batch;
    batch.members.push(member);
    if (batch.members.length !== batch.route.maxSize) return "hasRoom";
    this.#open.delete(batch.route);
    return "full";
  }

  /** Removes a member. A batch that becomes empty is closed, and must not start. */
  removeMember(batch: Batch, member: ActiveDelivery): "empty" | "hasMembers" {
    batch.members = batch.members.filter((other) => other !== member);
    if (batch.members.length > 0) return "hasMembers";
    if (batch.phase.is === "gathering") this.#env.deadlines.remove(batch.phase.timer);
    this.close(batch);
    return "empty";
  }

  /** Ends a batch's gathering and appends it to `readyList`, unless it is already ready. */
  makeReady(batch: Batch, readyList: Startable[]): void {
    if (batch.phase.is === "ready") return;
    this.#env.deadlines.remove(batch.phase.timer);
    batch.phase = READY;
    readyList.push(batch);
  }

  /** Lets a batch accept no more members. */
  close(batch: Batch): void {
    if (this.#open.get(batch.route) === batch) this.#open.delete(batch.route);
  }
}

export function membersOf(entry: Startable): readonly ActiveDelivery[] {
  return entry instanceof ActiveDelivery ? [entry] : entry.members;
}
