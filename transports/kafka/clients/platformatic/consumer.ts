/**
 * A member of a consumer group on a consumer of `@platformatic/kafka`.
 *
 * @module
 */

import { sleep, withTimeout } from "@bq/core/transport";
import type { ClusterMetadata as Metadata, Consumer } from "@platformatic/kafka";
import { Buffer } from "node:buffer";
import type {
  ConsumerSetup,
  KafkaConsumer,
  PartitionCommit,
  TopicPartition,
} from "../../client.ts";
import { isMovedOn, isOutOfRange } from "../../errors.ts";
import { range } from "../../groups/assignment.ts";
import { encodeCounts, reportedCounts } from "../../groups/partition_counts.ts";
import { keyOf, LEADERLESS } from "../../records/partitions.ts";
import { BatchReader, LOOK_INTERVAL_MS, type RawRecords } from "../../records/batches.ts";
import { loadCodecs } from "../../records/codecs.ts";
import {
  type Clients,
  type Commit,
  commitsMetadata,
  commitsWithRetention,
  destroy,
  fetchRaw,
  joinsWithUserData,
  load,
  readsOffsetsAsOutsider,
  tolerateOtherTopics,
} from "./internals.ts";

/** Wait before what failed is tried again, in milliseconds. */
const RETRY_INTERVAL_MS = 200;
/** Longest wait of a fetch while a partition is paused, which may soon have room, in milliseconds. */
const PAUSED_WAIT_MS = 50;
/** Timeout for leaving the group, in milliseconds. */
const LEAVE_TIMEOUT_MS = 10_000;
/** Failures of a fetch or a join in a row after which the member gives up. */
const MAX_FAILURES = 20;
/** The client gives a request up before that, in milliseconds. */
const MAX_FETCH_MS = 60_000;
/** A call that has not ended after this time never will, in milliseconds. */
const LOST_CALL_MS = 2 * MAX_FETCH_MS;
/**
 * Wait before the group is joined again for new partitions, in milliseconds: the leader of the group may
 * know the old ones for five seconds.
 */
const GROWTH_DELAY_MS = 6_000;
/** Stand for the first and for the next offset of a partition. */
export const EARLIEST = -2n;
export const LATEST = -1n;

interface Place extends TopicPartition {
  offset: bigint | undefined;
  full: boolean;
}

interface JoinEvent {
  readonly memberId: string;
  readonly assignments?: readonly { readonly topic: string; readonly partitions: number[] }[];
}

/** A member of a group, on `@platformatic/kafka`: joins and heartbeats are the client's, fetches are made here. */
export class PlatformaticMember implements KafkaConsumer {
  readonly #common: Record<string, unknown>;
  readonly #setup: ConsumerSetup;
  readonly #clients: Clients;
  readonly #stopping: AbortController = new AbortController();
  #member: Consumer | undefined;
  #commit: Commit | undefined;
  /** A second one, because a fetch that waits for records would block commits on its connection. */
  #fetcher: Consumer | undefined;
  #reader: BatchReader | undefined;
  #places: Map<string, Place> = new Map();
  #generation = 0;
  /** True when the broker knew no such place in some partition. */
  #unsure = false;
  #fetching: Promise<void> | undefined;
  /** Ends the wait for any node's answer. */
  #woken: AbortController | undefined;
  /** Nodes that are asked for records. */
  readonly #asked: Map<number, Promise<void>> = new Map();
  /** The number of partitions of each topic at the last look. */
  readonly #seen: Map<string, number> = new Map();

  /**
   * @param common Options of the client.
   * @param setup Group, topics and callbacks.
   * @param clients Takes what it works with.
   */
  constructor(
    common: Record<string, unknown>,
    setup: ConsumerSetup,
    clients: Clients,
  ) {
    this.#clients = clients;
    this.#common = common;
    this.#setup = setup;
  }

  async start(): Promise<void> {
    const module = await load();
    this.#reader = new BatchReader(this.#setup, await loadCodecs());
    const { groupId, topics, offsetRetentionMs } = this.#setup;
    // The client's own way to try again would commit as whatever member it is by then.
    const options = { ...this.#common, groupId, retries: 0 };
    const member: Consumer = this.#clients.add(module, new module.Consumer(options as never));
    this.#member = member;
    if (offsetRetentionMs) commitsWithRetention(module, member, offsetRetentionMs);
    this.#commit = commitsMetadata(module, member);
    tolerateOtherTopics(module, member, topics);
    const userDataOf = (): Buffer => encodeCounts(topics, (topic) => this.#countForJoin(topic));
    joinsWithUserData(module, member, topics, userDataOf);
    readsOffsetsAsOutsider(module, member);
    this.#fetcher = this.#clients.add(module, new module.Consumer(options as never));
    fetchRaw(this.#fetcher, module);
    member.on("consumer:group:join" as never, ((event: JoinEvent) => this.#joined(event)) as never);
    member.on("error" as never, (() => void this.#rejoin()) as never);
    // The client keeps a coordinator that has left the cluster. Only a new member looks for the next one.
    member.on("consumer:heartbeat:stalled", ({ stalledFor }) => {
      this.#failed(new Error(`the group has answered no heartbeat for ${stalledFor} ms`));
    });
    for (const topic of topics) {
      member.topics.track(topic);
      this.#fetcher.topics.track(topic);
    }
    try {
      await this.#join();
    } catch (error) {
      await this.stop().catch(() => {});
      throw error;
    }
    this.#fetching = this.#fetch();
  }

  async commit(offsets: readonly PartitionCommit[]): Promise<void> {
    await this.#commit?.(offsets);
  }

  async stop(): Promise<void> {
    this.#stopping.abort();
    // A node that does not answer is not waited for.
    this.#woken?.abort();
    await this.#fetching;
    await Promise.allSettled([this.#end(this.#member), this.#end(this.#fetcher)]);
  }

  /** Leaves the group, unless that takes too long, and lets go of the connections. */
  async #end(client: Consumer | undefined): Promise<void> {
    if (client === undefined) return;
    await sleep(this.#setup.clock, LEAVE_TIMEOUT_MS, client.close(true));
    destroy(client);
    this.#clients.delete(client);
  }

  async #join(): Promise<void> {
    const { sessionTimeoutMs, rebalanceTimeoutMs, heartbeatIntervalMs, clock } = this.#setup;
    const { joining } = this.#setup.events;
    // The client waits for this hook before each join.
    const protocolsMetadata = (): Promise<Buffer> => joining!().then(() => Buffer.alloc(0));
    for (let failures = 0;; failures++) {
      try {
        await this.#member!.joinGroup({
          sessionTimeout: sessionTimeoutMs,
          rebalanceTimeout: rebalanceTimeoutMs,
          heartbeatInterval: heartbeatIntervalMs,
          // The client counts from the first heartbeat without an answer.
          heartbeatStallTimeout: sessionTimeoutMs - heartbeatIntervalMs,
          protocols: [{ name: "range", version: 0 }],
          partitionAssigner: assign,
          ...(joining && { protocolsMetadata }),
        } as never);
        return;
      } catch (error) {
        const again = isMovedOn(error) && failures < MAX_FAILURES;
        if (!again || this.#stopping.signal.aborted) throw error;
        await clock.sleep(RETRY_INTERVAL_MS, this.#stopping.signal);
      }
    }
  }

  /** Returns the partition count to report. The first one is also the baseline for new partitions. */
  #countForJoin(topic: string): number {
    const count = this.#member!.currentMetadata?.topics.get(topic)?.partitionsCount;
    if (count && !this.#seen.has(topic)) this.#seen.set(topic, count);
    return count ?? this.#seen.get(topic) ?? 0;
  }

  async #rejoin(): Promise<void> {
    if (this.#stopping.signal.aborted || this.#fetching === undefined) return;
    try {
      // As leader it shares the partitions that there are now.
      this.#member!.clearMetadata();
      await this.#join();
    } catch (error) {
      this.#failed(error);
    }
  }

  #failed(error: unknown): void {
    if (this.#stopping.signal.aborted) return;
    void this.stop();
    this.#setup.events.failed(error as Error);
  }

  #joined({ memberId, assignments = [] }: JoinEvent): void {
    if (this.#stopping.signal.aborted) return;
    this.#generation++;
    const partitions = assignments.flatMap(({ topic, partitions }) =>
      partitions.map((partition): TopicPartition => ({ topic, partition }))
    );
    const goOn = new Map(
      this.#setup.events.assigned(memberId, partitions).map((
        place,
      ) => [keyOf(place), place.offset]),
    );
    const before = this.#places;
    this.#places = new Map(partitions.map((place) => {
      const key = keyOf(place);
      const offset = goOn.get(key);
      const kept = offset === undefined ? undefined : before.get(key);
      return [key, kept ?? { ...place, offset, full: false }];
    }));
  }

  async #fetch(): Promise<void> {
    const { clock, events } = this.#setup;
    const { signal } = this.#stopping;
    for (let failures = 0; !signal.aborted;) {
      let hasOffsets = false;
      try {
        const metadata = await this.#unlessLost(this.#look());
        await this.#unlessLost(this.#locate(metadata));
        hasOffsets = true;
        events.located?.();
        await this.#fetchOnce(metadata);
        failures = 0;
      } catch (error) {
        const lacksOffsets = this.#unsure || ![...this.#places.values()].every(isLocated);
        if (!hasOffsets && lacksOffsets && !signal.aborted) events.located?.(error as Error);
        if (++failures > MAX_FAILURES) return this.#failed(error);
        if (isOutOfRange(error)) this.#unsure = true;
        await clock.sleep(Math.min(RETRY_INTERVAL_MS * failures, 2_000), signal);
      }
    }
  }

  /** Heartbeats go on while a call hangs, so the member would keep its partitions and never read them. */
  #unlessLost<T>(call: Promise<T>): Promise<T> {
    const late = (): Error => {
      const error = new Error(`the client has not ended a call within ${LOST_CALL_MS} ms`);
      this.#failed(error);
      return error;
    };
    return withTimeout(LOST_CALL_MS, this.#setup.clock, this.#stopping.signal, () => call, late);
  }

  /** Looks who leads the partitions, and whether there are more of them; the client asks every five seconds. */
  async #look(): Promise<Metadata> {
    const { topics, events } = this.#setup;
    const metadata = await this.#fetcher!.metadata({ topics: [...topics] });
    for (const topic of topics) {
      const { id = "", partitions = [] } = metadata.topics.get(topic) ?? {};
      const leaderless = [...partitions.keys()].filter((n) => partitions[n]?.leader === LEADERLESS);
      events.looked?.(topic, leaderless);
      if (partitions.length === 0) continue;
      if (events.identified?.(topic, id)) this.#recreated(topic);
      if (partitions.length > (this.#seen.get(topic) ?? Infinity)) void this.#grown();
      this.#seen.set(topic, partitions.length);
    }
    return metadata;
  }

  /** A topic with another id has a new log. It is read from its start, even if it is longer than the old one. */
  #recreated(topic: string): void {
    // The answers that are under way are about the old log.
    this.#generation++;
    for (const place of this.#places.values()) {
      if (place.topic === topic) place.offset = 0n;
    }
  }

  /** The group shares new partitions when it is joined again. */
  async #grown(): Promise<void> {
    const { clock } = this.#setup;
    await clock.sleep(GROWTH_DELAY_MS, this.#stopping.signal);
    await this.#rejoin();
  }

  /**
   * Finds where the partitions begin that are new: at the last commit, else at their first record. The
   * membership decides about an offset that is outside its log.
   */
  async #locate(metadata: Metadata): Promise<void> {
    const fresh = [...this.#places.values()].filter((place) =>
      (this.#unsure || !isLocated(place)) && leaderOf(metadata, place) !== undefined
    );
    if (fresh.length === 0) return;
    const member = this.#member!;
    const topics = [...new Set(fresh.map(({ topic }) => topic))].map((topic) => ({
      topic,
      partitions: fresh.filter((place) => place.topic === topic).map(({ partition }) => partition),
    }));
    const committed = await member.listCommittedOffsets({ topics });
    const names = topics.map(({ topic }) => topic);
    const partitions = Object.fromEntries(topics.map((one) => [one.topic, one.partitions]));
    const low = await member.listOffsets({ topics: names, partitions, timestamp: EARLIEST });
    // Read uncommitted: another SDK may have committed an offset behind an open transaction.
    const latest = { topics: names, partitions, timestamp: LATEST, isolationLevel: 0 };
    const high = await member.listOffsets(latest);
    for (const place of fresh) {
      const { topic, partition } = place;
      const known = place.offset ?? committed.get(topic)?.[partition] ?? -1n;
      const range = {
        partition,
        low: low.get(topic)?.[partition] ?? 0n,
        high: high.get(topic)?.[partition] ?? known,
      };
      if (known < 0n) place.offset = range.low;
      else if (known >= range.low && known <= range.high) place.offset = known;
      else {
        place.offset = this.#setup.events.outside?.({ topic, partition, offset: known }, range) ??
          range.low;
      }
    }
    this.#unsure = false;
  }

  /**
   * Asks every node that is not being asked, and takes what comes first: a silent node blocks no other.
   */
  async #fetchOnce(metadata: Metadata): Promise<void> {
    const { clock, maxWaitMs } = this.#setup;
    const byNode = new Map<number, Place[]>();
    for (const place of this.#places.values()) {
      const leader = place.full || !isLocated(place) ? undefined : leaderOf(metadata, place);
      if (leader === undefined || this.#asked.has(leader)) continue;
      byNode.set(leader, [...byNode.get(leader) ?? [], place]);
    }
    for (const [node, places] of byNode) this.#ask(node, places, metadata);
    if (this.#stopping.signal.aborted) return;
    // A partition that is full may have room before a node answers.
    const woken = new AbortController();
    this.#woken = woken;
    const waitMs = byNode.size > 0 ? MAX_FETCH_MS : maxWaitMs;
    try {
      await Promise.race([...this.#asked.values(), clock.sleep(waitMs, woken.signal)]);
    } finally {
      woken.abort();
    }
  }

  #ask(node: number, places: readonly Place[], metadata: Metadata): void {
    const generation = this.#generation;
    const ask = async (): Promise<void> => {
      try {
        const answered = await this.#unlessLost(this.#fetchFrom(node, places, metadata));
        // The member has joined again: the owner of these is unknown now.
        if (generation !== this.#generation || this.#stopping.signal.aborted) return;
        for (const deliver of answered) deliver();
      } catch (error) {
        // It may not lead them any more.
        this.#fetcher!.clearMetadata();
        throw error;
      } finally {
        this.#asked.delete(node);
      }
    };
    const asked = ask();
    asked.catch(() => {});
    this.#asked.set(node, asked);
  }

  async #fetchFrom(
    node: number,
    places: readonly Place[],
    metadata: Metadata,
  ): Promise<(() => void)[]> {
    const { maxWaitMs, maxBytesPerPartition } = this.#setup;
    const paused = [...this.#places.values()].some(({ full }) => full);
    const topics = [...new Set(places.map(({ topic }) => topic))];
    const ids = new Map(topics.map((topic) => [metadata.topics.get(topic)?.id ?? "", topic]));
    const response = await this.#fetcher!.fetch({
      node,
      maxWaitTime: paused ? Math.min(maxWaitMs, PAUSED_WAIT_MS) : maxWaitMs,
      minBytes: 1,
      topics: [...ids].map(([topicId, topic]) => ({
        topicId,
        partitions: places.filter((place) => place.topic === topic).map((place) => ({
          partition: place.partition,
          currentLeaderEpoch: -1,
          fetchOffset: place.offset!,
          lastFetchedEpoch: -1,
          partitionMaxBytes: maxBytesPerPartition,
        })),
      })),
    });
    return response.responses.flatMap(({ topicId, partitions }) =>
      partitions.map(({ partitionIndex, records }) => (): void => {
        const place = this.#places.get(
          keyOf({ topic: ids.get(topicId) ?? "", partition: partitionIndex }),
        );
        const [raw] = (records ?? []) as unknown as RawRecords[];
        if (place !== undefined && raw !== undefined) this.#deliver(place, raw);
      })
    );
  }

  #deliver(place: Place, raw: RawRecords): void {
    if (raw.bytes.length === 0 && !raw.corrupt) return;
    const { topic, partition } = place;
    const offset = place.offset!;
    const { records, next, blocked } = this.#reader!.read({ topic, partition, offset }, raw);
    if (blocked) {
      return this.#pause(place, this.#setup.clock.sleep(LOOK_INTERVAL_MS, this.#stopping.signal));
    }
    if (next === offset) return;
    place.offset = next;
    const full = this.#setup.events.records({ topic, partition }, records, next);
    if (full !== undefined) this.#pause(place, full);
  }

  #pause(place: Place, until: Promise<void>): void {
    place.full = true;
    void until.then(() => {
      place.full = false;
      this.#woken?.abort();
    });
  }
}

function isLocated({ offset }: Place): boolean {
  return offset !== undefined;
}

/** The node that leads a partition; undefined where none does. */
function leaderOf(metadata: Metadata, { topic, partition }: TopicPartition): number | undefined {
  const leader = metadata.topics.get(topic)?.partitions[partition]?.leader;
  return leader === LEADERLESS ? undefined : leader;
}

/** The subscriptions by member id. The client calls their `userData` `metadata`. */
type Members = ReadonlyMap<
  string,
  { readonly topics?: readonly string[]; readonly metadata?: Uint8Array | null }
>;

/** Shares as the `range` of every client does, over the topics of all members. */
function assign(
  _own: string,
  members: Members,
  _topics: unknown,
  metadata: Metadata,
): unknown {
  const wanted = [...members].map(([memberId, { topics = [], metadata: userData }]) => ({
    memberId,
    topics,
    userData,
  }));
  const counts = reportedCounts(wanted);
  for (const [topic, { partitionsCount }] of metadata.topics) {
    counts.set(topic, Math.max(counts.get(topic) ?? 0, partitionsCount));
  }
  return [...range(wanted, counts)].map(([memberId, share]) => ({
    memberId,
    assignments: new Map(
      Object.entries(share).map(([topic, partitions]) => [
        topic,
        { topic, partitions: [...partitions] },
      ]),
    ),
  }));
}
