/**
 * Runs Kafka's official Java client in a child process, so that tests can write and read records
 * the way that most other programs do.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { TopicPartition } from "@bq/kafka";
import { javaCommand } from "../../fixtures/brokers/java.ts";
import { kafkaProgram } from "../../fixtures/brokers/kafka_program.ts";
import { Peer } from "../../fixtures/interop/peer.ts";

/** The options of `JavaClient.send`. */
export interface JavaSend {
  readonly topic: string;
  readonly values: readonly string[];
  /** The target partition. By default, the records are distributed round-robin. */
  readonly partition?: number;
  /** `gzip`, `snappy`, `lz4` or `zstd`. By default, the records are not compressed. */
  readonly codec?: string;
  /** The name of a transactional producer, which must have been passed to `begin`. */
  readonly transaction?: string;
}

/** A Java client process for one broker. */
export class JavaClient {
  readonly #peer: Peer;

  private constructor(peer: Peer) {
    this.#peer = peer;
  }

  /** Starts the process for the local broker on `port`. */
  static async start(port: number): Promise<JavaClient> {
    const { jars } = await kafkaProgram();
    const command = javaCommand("KafkaPeer.java", jars, `127.0.0.1:${port}`);
    return new JavaClient(await Peer.start(command));
  }

  /** Writes records in as few batches as possible, and waits until they are stored. */
  async send(send: JavaSend): Promise<void> {
    await this.#peer.ask("send", send);
  }

  /** Begins a transaction on the producer with the given name. */
  async begin(transaction: string, codec: string = "none"): Promise<void> {
    await this.#peer.ask("begin", { transaction, codec });
  }

  /** Commits or aborts the named producer's transaction. */
  async end(transaction: string, how: "commit" | "abort"): Promise<void> {
    await this.#peer.ask(how, { transaction });
  }

  /** Reads a topic from its beginning. */
  async read(
    topic: string,
    isolation: "read_committed" | "read_uncommitted" = "read_committed",
  ): Promise<string[]> {
    const { values } = await this.#peer.ask<{ values: string[] }>("read", { topic, isolation });
    return values.map((value) => Buffer.from(value, "base64").toString("utf8"));
  }

  /** Deletes the records of a partition before an offset. */
  async deleteRecords({ topic, partition }: TopicPartition, before: number): Promise<void> {
    await this.#peer.ask("delete", { topic, partition, before });
  }

  /** Sets a group's committed offset for a partition. The group must have no members. */
  async reset(group: string, { topic, partition }: TopicPartition, offset: number): Promise<void> {
    await this.#peer.ask("reset", { group, topic, partition, offset });
  }

  /** Stops the process. */
  close(): Promise<void> {
    return this.#peer.close();
  }
}
