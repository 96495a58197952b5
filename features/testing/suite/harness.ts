/**
 * The types with which a transport's author describes a broker to `testTransport`. The _harness_
 * creates transports and queues on the broker. The _features_ state which optional operations the
 * harness supports, and the broker's limits.
 *
 * @module
 */

import type { Transport } from "../../../transports/kit/transport.ts";

/**
 * The test runner's function for registering a test, such as `Deno.test`, `test` from `node:test`
 * or `bun:test`, or `it` from Vitest.
 */
export type TestFunction = (name: string, fn: () => Promise<void>) => unknown;

/** The settings that the suite requests for a new transport. */
export interface HarnessTransportOptions {
  /** The lease duration. If the broker has leases, use the nearest value that it supports. */
  readonly leaseMs?: number;
}

/**
 * Gives one test access to the broker. Each test gets a new harness, but the broker itself may keep
 * running between tests.
 */
export interface TransportHarness {
  /** Creates a new, unopened transport for the broker. The suite closes it. */
  transport(options?: HarnessTransportOptions): Transport;
  /**
   * Returns the name of an unused queue. If the broker needs queues to be created, the queue and
   * its dead-letter queue must exist when this resolves. The queue must keep messages that are
   * published before the first worker subscribes, and have at least as many ordering units
   * (partitions) as {@linkcode SuiteFeatures.concurrency}.
   */
  queue(): string | Promise<string>;
  /**
   * Publishes a body with `version` as the schema version in the broker's metadata. Required by the
   * `versionGate` feature.
   */
  publishVersion?(queue: string, body: Uint8Array, version: string): Promise<void>;
  /** Restarts the broker, keeping its stored data. Required by the `restartBroker` feature. */
  restartBroker?(): Promise<void>;
  /**
   * While `on` is true, makes the writes that precede an acknowledgement fail, such as the publish
   * of a dead letter. Required by the `failWrites` feature.
   */
  failWrites?(on: boolean): void | Promise<void>;
  /** Expires the leases of a queue's in-flight messages. Required by the `expireLease` feature. */
  expireLease?(queue: string): void | Promise<void>;
  /** Removes everything that this harness created. Called after every test. */
  close?(): void | Promise<void>;
}

/** What the harness supports, and broker limits that the transport itself does not declare. */
export interface SuiteFeatures {
  /**
   * Enables the tests that need {@linkcode TransportHarness.restartBroker}.
   *
   * @default {false}
   */
  readonly restartBroker?: boolean;
  /**
   * Enables the tests that need {@linkcode TransportHarness.failWrites}.
   *
   * @default {false}
   */
  readonly failWrites?: boolean;
  /**
   * Enables the tests that need {@linkcode TransportHarness.expireLease}.
   *
   * @default {false}
   */
  readonly expireLease?: boolean;
  /**
   * Enables the tests that need {@linkcode TransportHarness.publishVersion}. It must match the
   * transport's `capabilities.versionGate`.
   *
   * @default {false}
   */
  readonly versionGate?: boolean;
  /**
   * True if a body may contain any bytes. If false, a publish of a body that is not text must fail.
   *
   * @default {true}
   */
  readonly binaryBodies?: boolean;
  /**
   * The size of the largest body that the suite publishes.
   *
   * @default {1000000}
   */
  readonly bodyBytes?: number;
  /**
   * The number of handlers that one worker can run concurrently on one queue. Use 1 if the whole
   * queue is ordered.
   *
   * @default {3}
   */
  readonly concurrency?: number;
  /**
   * The lease duration that the lease tests request. Keep it short, but not below the broker's
   * minimum. The tests that extend a lease request at least 8 s.
   *
   * @default {1000}
   */
  readonly leaseMs?: number;
  /**
   * True if a message whose lease has expired is redelivered with `attempts` in its body increased
   * by one. If false, the body must be unchanged.
   *
   * @default {false}
   */
  readonly recoveryCounts?: boolean;
  /**
   * The resolution of the broker's clock. A delay may elapse early by this much, so the suite uses
   * longer delays.
   *
   * @default {1000}
   */
  readonly clockMs?: number;
  /**
   * How long the suite waits for a message before it concludes that a queue is empty.
   *
   * @default {500}
   */
  readonly quietMs?: number;
  /**
   * The tests to leave out. Each key is a test's title, and its value is the reason.
   *
   * @default {{}}
   */
  readonly skip?: Readonly<Record<string, string>>;
}

export type ResolvedFeatures = Required<SuiteFeatures>;

export const DEFAULT_FEATURES: ResolvedFeatures = {
  restartBroker: false,
  failWrites: false,
  expireLease: false,
  versionGate: false,
  binaryBodies: true,
  bodyBytes: 1_000_000,
  concurrency: 3,
  leaseMs: 1_000,
  recoveryCounts: false,
  clockMs: 1_000,
  quietMs: 500,
  skip: {},
};
