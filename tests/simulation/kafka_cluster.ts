/**
 * An in-memory Kafka cluster in virtual time, on which the simulation runs the real Kafka
 * transport. It has one topic and one consumer group. Rebalancing is eager: every member rejoins,
 * and then all partitions are reassigned at random.
 *
 * @module
 */

import type {
  ConsumerEvents,
  IncomingRecord,
  KafkaClient,
  KafkaConsumer,
  OutgoingRecord,
  PartitionCommit,
  PartitionOffset,
} from "@bq/kafka";
import type { Chance } from "./chance.ts";
import type { ProcessClock, Time } from "./time.ts";

/** The topic that the workers consume. */
export const TOPIC = "orders";
/** The session timeout, after which the group evicts a killed member. */
export const SESSION_MS = 30_000;

/** A partition's records. Offsets may have gaps. A transaction marker may precede `end`. */
export interface Log {
  readonly records: readonly IncomingRecord[];
  readonly end: bigint;
}

/** The probability that a commit fails, that a commit stalls for up to 25 s, or a write fails. */
export interface FailureRates {
  failedCommits: number;
  stalledCommits: number;
  failedWrites: number;
}

/** A worker process, as the cluster sees it. */
export interface Peer {
  readonly clock: ProcessClock;
  killed: boolean;
  /** How many of the process's commits have failed. */
  refusedCommits: number;
  /** Called when the cluster accepts a record that the process has produced. */
  wrote(record: OutgoingRecord): void;
}

interface Member {
  readonly id: string;
  readonly peer: Peer;
  readonly events: ConsumerEvents;
  /** Resolves at the member's first assignment, or rejects if it is disconnected before that. */
  readonly started: PromiseWithResolvers<void>;
  /** A rebalance moves it to `joining`, then `joined`, and to `stable` once all have joined. */
  state: "stable" | "joining" | "joined";
}

/** The brokers and the group coordinator. */
export class Cluster {
  /** The group's committed offsets, indexed by partition. */
  readonly committed: bigint[];
  readonly #lastCommitByPartition: Map<number, PartitionCommit> = new Map();
  readonly #logs: readonly Log[];
  readonly #time: Time;
  readonly #chance: Chance;
  readonly #failureRates: FailureRates;
  readonly #onCommit: (offset: PartitionOffset) => void;
  readonly #members: Set<Member> = new Set();
  #generation = 0;
  #lastMemberId = 0;

  constructor(
    logs: readonly Log[],
    world: { time: Time; chance: Chance; trouble: FailureRates },
    onCommit: (offset: PartitionOffset) => void,
  ) {
    this.#logs = logs;
    this.#time = world.time;
    this.#chance = world.chance;
    this.#failureRates = world.trouble;
    this.#onCommit = onCommit;
    this.committed = logs.map(() => 0n);
  }

  /** True when the group has committed the end of every partition. */
  get drained(): boolean {
    return this.#logs.every(({ end }, partition) => this.committed[partition] === end);
  }

  /** Creates the Kafka client for a process. */
  client(peer: Peer): KafkaClient {
    const networkDelay = (): Promise<void> => this.#networkDelay(peer);
    return {
      connect: networkDelay,
      close: () => Promise.resolve(),
      createTopics: () => Promise.reject(new Error("the topics exist")),
      configs: () => Promise.reject(new Error("not allowed")),
      partitions: (topics) =>
        networkDelay().then(() => new Map(topics.map((topic) => [topic, this.#logs.length]))),
      ranges: () =>
        networkDelay().then(() =>
          this.#logs.map(({ end }, partition) => ({ partition, low: 0n, high: end }))
        ),
      committed: () => networkDelay().then(() => new Map(this.committed.entries())),
      commits: () => networkDelay().then(() => [...this.#lastCommitByPartition.values()]),
      consumer: ({ events }) => this.#createConsumer(peer, events),
      send: async (records) => {
        await networkDelay();
        if (this.#chance.hits(this.#failureRates.failedWrites)) {
          throw new Error("the write was lost");
        }
        for (const record of records) peer.wrote(record);
        await networkDelay();
      },
    };
  }

  /** Kills a process without notice. The group evicts its members after the session timeout. */
  kill(peer: Peer): void {
    peer.killed = true;
    peer.clock.freeze();
    for (const member of this.#members) {
      if (member.peer === peer) this.#time.schedule(SESSION_MS, () => this.#removeMember(member));
    }
  }

  /** Fails a process's consumers with a connection error, and removes them from the group. */
  disconnect(peer: Peer): void {
    for (const member of [...this.#members]) {
      if (member.peer !== peer) continue;
      const error = new Error("the connection broke");
      member.started.reject(error);
      member.events.failed(error);
      this.#removeMember(member);
    }
  }

  /** Starts a rebalance. Each member rejoins after a delay, as if at its next heartbeat. */
  rebalance(): void {
    for (const member of this.#members) if (member.state === "stable") void this.#join(member);
    this.#assignIfAllJoined();
  }

  #networkDelay({ clock }: Peer): Promise<void> {
    return clock.sleep(this.#chance.between(1, 4));
  }

  #createConsumer(peer: Peer, events: ConsumerEvents): KafkaConsumer {
    const started = Promise.withResolvers<void>();
    const member: Member = {
      id: `m${++this.#lastMemberId}`,
      peer,
      events,
      started,
      state: "stable",
    };
    return {
      start: async () => {
        await this.#networkDelay(peer);
        this.#members.add(member);
        this.rebalance();
        await started.promise;
      },
      commit: (offsets) =>
        this.#commit(member, offsets).catch((error) => {
          peer.refusedCommits++;
          throw error;
        }),
      stop: () => this.#networkDelay(peer).then(() => this.#removeMember(member)),
    };
  }

  async #commit(member: Member, offsets: readonly PartitionCommit[]): Promise<void> {
    const generation = this.#generation;
    await this.#networkDelay(member.peer);
    if (this.#chance.hits(this.#failureRates.stalledCommits)) {
      await member.peer.clock.sleep(this.#chance.between(500, 25_000));
    }
    if (this.#chance.hits(this.#failureRates.failedCommits)) throw new Error("the commit was lost");
    // Like Kafka, refuse the commit if a rebalance completed meanwhile or the member has left.
    if (generation !== this.#generation || !this.#members.has(member)) {
      throw Object.assign(new Error("the group has moved on"), { type: "ILLEGAL_GENERATION" });
    }
    for (const commit of offsets) {
      this.#onCommit(commit);
      this.committed[commit.partition] = commit.offset;
      this.#lastCommitByPartition.set(commit.partition, commit);
    }
    await this.#networkDelay(member.peer);
  }

  #removeMember(member: Member): void {
    if (this.#members.delete(member)) this.rebalance();
  }

  async #join(member: Member): Promise<void> {
    member.state = "joining";
    await member.peer.clock.sleep(this.#chance.between(1, 100));
    if (!this.#members.has(member)) return;
    await member.events.joining?.();
    await this.#networkDelay(member.peer);
    member.state = "joined";
    this.#assignIfAllJoined();
  }

  /** Once all members have rejoined, starts a new generation and assigns the partitions. */
  #assignIfAllJoined(): void {
    const members = [...this.#members];
    if (members.some(({ state }) => state !== "joined")) return;
    this.#generation++;
    const owners = this.#logs.map(() => this.#chance.pick(members));
    for (const member of members) {
      member.state = "stable";
      if (member.peer.killed) continue;
      const partitions = [...owners.keys()].filter((partition) => owners[partition] === member);
      const assignment = partitions.map((partition) => ({ topic: TOPIC, partition }));
      const resumeOffsets = member.events.assigned(member.id, assignment);
      member.started.resolve();
      for (const partition of partitions) {
        const resumePoint = resumeOffsets.find((entry) => entry.partition === partition);
        void this.#fetch(member, partition, resumePoint?.offset ?? this.committed[partition]!);
      }
    }
  }

  /** Delivers random-sized batches until the partition ends, or the member loses its assignment. */
  async #fetch(member: Member, partition: number, startOffset: bigint): Promise<void> {
    const generation = this.#generation;
    const { records, end } = this.#logs[partition]!;
    for (let position = startOffset; position < end;) {
      await this.#networkDelay(member.peer);
      if (generation !== this.#generation || !this.#members.has(member)) return;
      const batch = records.filter(({ offset }) => offset >= position)
        .slice(0, this.#chance.between(1, records.length));
      // The final transaction marker is fetched either with the last records or on its own.
      const lastRecord = batch.at(-1);
      const reachesEnd = lastRecord === undefined ||
        (lastRecord === records.at(-1) && this.#chance.hits(0.5));
      position = reachesEnd ? end : lastRecord.offset + 1n;
      await member.events.records({ topic: TOPIC, partition }, batch, position);
    }
  }
}
