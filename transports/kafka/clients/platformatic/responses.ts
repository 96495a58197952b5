/**
 * The parts of `@platformatic/kafka`'s responses and events that the adapter reads.
 *
 * After `bun add`, a user's `tsc` checks these sources. If the library is not installed, its types
 * are `any`, so a callback's parameters need these types to pass `strict`.
 *
 * @module
 */

export interface TopicOffsets {
  readonly partitions: readonly { readonly partitionIndex: number; readonly offset: bigint }[];
}

export interface TopicCommits {
  readonly name: string;
  readonly partitions: readonly {
    readonly partitionIndex: number;
    readonly committedOffset: bigint;
    readonly metadata: string | null | undefined;
  }[];
}

export interface ResourceConfigs {
  readonly resourceName: string;
  readonly configs: readonly { readonly name: string; readonly value: string | null | undefined }[];
}

export interface DescribedMember {
  readonly clientId: string;
  readonly subscribedTopicNames: readonly string[];
  readonly assignment: { readonly topicPartitions: readonly { readonly topicName: string }[] };
}

export interface FetchResponse {
  readonly responses: readonly {
    readonly topicId: string;
    readonly partitions: readonly { readonly partitionIndex: number; readonly records?: unknown }[];
  }[];
}

export interface HeartbeatStall {
  /** The time since the last acknowledged heartbeat, in milliseconds. */
  readonly stalledFor: number;
}
