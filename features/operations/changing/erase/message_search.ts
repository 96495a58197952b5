/**
 * Searches the outbox, the timers, the queues and the dead letters for an erasure. It keeps a small
 * _sighting_ of each wanted message, without the body, and never receives from a work queue.
 *
 * @module
 */

import { encodeUtf8 } from "../../../../core/text.ts";
import { JOB_ROW_QUEUE } from "../../../../internal/util/job_row_queue.ts";
import type { OutboxRecord } from "../../../../outbox/mod.ts";
import { companionAdmin } from "../../../companion/admin.ts";
import { isLineCursor } from "../../../companion/fair/line_reader.ts";
import { createScheduleFinder } from "../../../companion/schedule_ticks.ts";
import { timerPages } from "../../../companion/timer_changes.ts";
import { versionOf } from "../../../companion/timers/versions.ts";
import { jobRowIn } from "../../../jobs/outbox_rows.ts";
import { seedOf } from "../../../jobs/split_messages.ts";
import type { ErasureGap, ErasureKind } from "../../model/erasure.ts";
import { ParsedMessage } from "../../model/message.ts";
import { isDeadLetterQueue } from "../../reading/backlog.ts";
import { Search } from "../../reading/find.ts";
import { resolveQueues } from "../../reading/queues.ts";
import {
  isLog,
  mayDropFrom,
  otherSettingsGaps,
  searchGapsOf,
  skippedQueueGaps,
  withSubQueues,
  workQueueGaps,
} from "./broker_limits.ts";
import type { Erasure } from "./context.ts";
import type { Owner } from "./customer.ts";
import { SharedValues } from "./shared_values.ts";

/** What many sightings have in common. They share one such object, to save memory. */
export interface Traits {
  readonly kind: Exclude<ErasureKind, "jobs" | "parts">;
  readonly queue: string;
  readonly urn: string;
  /** `held` by a worker or relay, `delayed` by the broker, or `fixed` where nothing may be dropped. */
  readonly status: "removable" | "held" | "delayed" | "fixed";
  /** True for a message in a fair queue's backlog, which is in the companion. */
  readonly isInBacklog?: boolean | undefined;
  readonly owner: Owner;
}

export interface Sighting {
  readonly traits: Traits;
  /** What removes it: the row's id, the schedule's name, or else the message's ref. */
  readonly handle: string;
  readonly id: string;
  readonly failedAtMs: number | null;
}

/**
 * What shows whether a job's record belongs to one of the customer's messages. It is kept apart from
 * the sighting, so that its memory is free once the record has been read.
 */
export interface JobClue extends Pick<Sighting, "traits" | "id"> {
  readonly seed: string | undefined;
  readonly messageVersion: string;
  readonly createdAtMs: number | null;
}

type Position = Pick<Traits, "kind" | "status" | "isInBacklog"> & Pick<Sighting, "handle">;

/** What a second search looks for: the messages of the customer's jobs, whatever their data. */
interface JobMessages {
  readonly jobIds: Pick<ReadonlySet<string>, "has">;
  /** The ids for which the first search already has the messages that match the filter. */
  readonly matchedIds: ReadonlySet<string>;
}

/** One search. Without `jobMessages`, it finds the messages that match the filter. */
export class MessageSearch {
  readonly sightings: Sighting[] = [];
  /** For the matches of the filter, except outbox rows, which have not started their jobs yet. */
  readonly jobClues: JobClue[] = [];
  readonly gaps: ErasureGap[] = [];
  readonly #erasure: Erasure;
  readonly #queues: readonly string[] | undefined;
  readonly #jobMessages: JobMessages | undefined;
  readonly #traits: SharedValues<Traits> = new SharedValues();

  constructor(
    erasure: Erasure,
    queues: readonly string[] | undefined,
    jobMessages?: JobMessages,
  ) {
    this.#erasure = erasure;
    this.#queues = queues;
    this.#jobMessages = jobMessages;
  }

  /**
   * Searches the places in the order in which a message moves through them. The timers are searched
   * again at the end, because a failed attempt turns a message back into a timer.
   */
  async run(): Promise<this> {
    if (this.#jobMessages === undefined) await this.#searchOutbox();
    const seenTimerIds = new Set<string>();
    await this.#searchTimers(seenTimerIds);
    await this.#searchBroker();
    await this.#searchTimers(seenTimerIds);
    return this;
  }

  async #searchOutbox(): Promise<void> {
    const { bq, outbox, tracker } = this.#erasure;
    if (!outbox) return;
    for await (const page of outbox.allRows?.() ?? []) {
      for (const row of page) {
        tracker.noteExamined("the outbox");
        const queue = queueOfRow(row);
        if (this.#queues?.includes(queue) === false) continue;
        const body = encodeUtf8(isJobRow(row) ? row.body.slice(1, -1) : row.body);
        const message = new ParsedMessage(queue, { body, headers: {} }, bq.internals.limits);
        const status = row.isClaimed ? "held" : "removable";
        this.#examine(message, () => ({ kind: "outboxRows", handle: row.id, status }));
      }
    }
  }

  async #searchTimers(seenTimerIds: Set<string>): Promise<void> {
    const { bq, records, tracker } = this.#erasure;
    if (records === undefined) return;
    const scheduleOf = await createScheduleFinder(records.link);
    for (const queue of new Set(this.#queues ?? await (await companionAdmin(bq)).queues())) {
      for await (const page of timerPages(records.link, queue, () => true)) {
        for (const timer of page) {
          tracker.noteExamined(`the timers of '${queue}'`);
          const timerId = timer.record.id;
          if (seenTimerIds.has(timerId)) continue;
          const message = new ParsedMessage(queue, timer, bq.internals.limits);
          this.#examine(message, () => {
            seenTimerIds.add(timerId);
            const name = scheduleOf(timer);
            const kind = name === undefined ? "timers" : "schedules";
            return { kind, handle: name ?? message.ref, status: "removable" };
          });
        }
      }
    }
  }

  async #searchBroker(): Promise<void> {
    const { bq, tracker } = this.#erasure;
    const { signal } = tracker;
    const queues = await resolveQueues(bq, this.#queues, signal);
    const search = new Search(bq, withSubQueues(bq, queues), () => false, {
      queues: this.#queues,
      signal,
      receive: isLog(bq) ? false : "deadLetters",
      onMessage: (message) => {
        tracker.noteExamined(`queue '${message.queue}'`);
        this.#examine(message, () => this.#positionOnQueue(message));
      },
    });
    await search.queues("queue");
    for (const { queue } of queues.pairs) this.gaps.push(...await workQueueGaps(bq, queue, signal));
    await search.queues("deadLetters");
    const { gaps, searched } = search.result();
    this.gaps.push(
      ...searchGapsOf(bq, gaps),
      ...await skippedQueueGaps(bq, searched),
      ...await otherSettingsGaps(bq, this.#queues, signal),
    );
  }

  #positionOnQueue({ queue, ref: handle, state, stored }: ParsedMessage): Position {
    const { bq } = this.#erasure;
    const kind = isDeadLetterQueue(bq, queue) ? "deadLetters" : "messages";
    if (isLineCursor(stored.cursor)) {
      return { kind, handle, status: "removable", isInBacklog: true };
    }
    if (!mayDropFrom(bq, queue)) return { kind, handle, status: "fixed" };
    const status = ({ ready: "removable", inFlight: "held", delayed: "delayed" } as const)[state];
    return { kind, handle, status };
  }

  /** Adds a sighting if the message is wanted. Only then does it call `locate`. */
  #examine(message: ParsedMessage, locate: () => Position): void {
    const { customer, fieldChecks } = this.#erasure;
    const { id, queue, stored: { body } } = message;
    const jobMessages = this.#jobMessages;
    const isFirstSearch = jobMessages === undefined;
    if (!isFirstSearch && !jobMessages.jobIds.has(id)) return;
    const readings = customer.readFields(message);
    const owner = customer.ownerOf(message, readings);
    const isMatch = owner === "customer" || owner === "shared";
    if (isFirstSearch) {
      fieldChecks.note(message, readings);
      if (!isMatch) return;
    } else if (isMatch && jobMessages.matchedIds.has(id)) {
      // The first search has already sighted this message.
      return;
    }
    const { kind, handle, status, isInBacklog } = locate();
    const failedAtMs = message.deadLetter?.failedAtMs ?? null;
    const traits = this.#traits.share({
      kind,
      queue,
      urn: message.urn,
      status,
      isInBacklog,
      owner,
    });
    this.sightings.push({ traits, handle, id, failedAtMs });
    const mayLeadToJob = isFirstSearch && owner === "customer" && kind !== "outboxRows";
    if (!mayLeadToJob) return;
    const { createdAtMs } = message;
    const [seed, messageVersion] = [seedOf(body), versionOf(body)];
    this.jobClues.push({ traits, id, seed, messageVersion, createdAtMs });
  }
}

/** Returns the queue that an outbox row's message is for. A job's row names it in its headers. */
export function queueOfRow(row: OutboxRecord): string {
  return (isJobRow(row) ? jobRowIn(row.headers)?.queue : undefined) ?? row.queue;
}

function isJobRow({ queue, body }: OutboxRecord): boolean {
  return queue === JOB_ROW_QUEUE && body.startsWith("[");
}
