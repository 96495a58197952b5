/**
 * Declares the names that a `ts ignore` sample in the docs may use without importing or defining
 * them. For the type check, `samples.ts` turns each export of this file into a global.
 *
 * @module
 */

import type { ServiceBusClient as AzureClient, TokenCredential } from "@azure/service-bus";
import type * as core from "@bq/core";
import type * as idempotency from "@bq/core/idempotency";
import type { JobContext } from "@bq/core/jobs";
import type { Outbox } from "@bq/core/outbox";
import type * as processPackage from "@bq/core/process";
import type { SchemaProvider } from "@bq/core/schema";
import type { Transport } from "@bq/core/transport";
import type * as kafkaPackage from "@bq/kafka";
import type * as rabbitmqPackage from "@bq/rabbitmq";
import type * as redisPackage from "@bq/redis";
import type * as sqsPackage from "@bq/sqs";
import type { Cron as Croner } from "croner";
import type { Redis } from "ioredis";
import type { Pool } from "pg";

// Exports of this library, for short samples that omit their imports.
export declare const BabelQueue: typeof core.BabelQueue;
export declare const runWorker: typeof processPackage.runWorker;
export declare const shutdownSignal: typeof processPackage.shutdownSignal;
export declare const idempotent: typeof idempotency.idempotent;
export declare const redisStore: typeof idempotency.redisStore;
export declare const uuidFor: typeof idempotency.uuidFor;
export declare const redis: typeof redisPackage.redis;
export declare const rabbitmq: typeof rabbitmqPackage.rabbitmq;
export declare const sqs: typeof sqsPackage.sqs;
export declare const kafka: typeof kafkaPackage.kafka;
export declare const createTopics: typeof kafkaPackage.createTopics;
export declare const RetryReinjector: typeof kafkaPackage.RetryReinjector;
export declare const DEFAULT_RETRY_TIERS_MS: typeof kafkaPackage.DEFAULT_RETRY_TIERS_MS;

// Values and functions that the reader's own program would define.
export declare const bq: core.BabelQueue;
export declare const ORDER: core.MessageDefinition<{ order_id: number }>;
export declare const ctx: JobContext;
export declare const transport: Transport;
export declare const outbox: Outbox;
export declare const client: Redis;
export declare const signal: AbortSignal;
export declare const order: { order_id: number; sku: string };
export declare const OrderCreated: core.MessageDefinition<
  { order_id: number; sku?: string },
  { order_id: number; sku: string }
>;
export declare const schemas: SchemaProvider;
export declare const pool: Pool;
export declare const replayKeys: Record<string, string>;
/** The reader's own Redis client. */
export declare const mine: { sendRaw(args: readonly unknown[]): Promise<redisPackage.RedisReply> };
export declare const ship: (order: unknown, signal?: AbortSignal) => Promise<void>;
export declare const send: (to: string) => Promise<void>;
/** The application's own HTTP handler, alongside which the inspector is mounted. */
export declare const shop: (request: Request) => Response;
/** The application's own Hono server. */
export declare const app: { fetch(request: Request): Response | Promise<Response> };
export declare const isAdmin: (request: Request) => Promise<boolean>;
export declare const readKey: () => Promise<string>;

// The program's settings.
export declare const url: string;
export declare const connectionString: string;
export declare const username: string;
export declare const password: string;
export declare const secret: string;
export declare const token: string;
export declare const apiKey: string;
export declare const apiSecret: string;
export declare const objectId: string;
export type Env = { KEY: string; SECRET: string };

// Third-party packages. For packages that are not installed, only the members in use are declared.
export declare const Cron: typeof Croner;
export declare const Bun: { redis: redisPackage.BunRedisLike };
export declare const Sentry: {
  withIsolationScope<T>(run: (scope: { setTags(tags: Record<string, string>): void }) => T): T;
  captureException(error: unknown): string;
};
export declare const ServiceBusClient: typeof AzureClient;
export declare const DefaultAzureCredential: new () => {
  getToken(scope: string | string[]): Promise<{ token: string; expiresOnTimestamp: number }>;
} & TokenCredential;
export declare const generateAuthToken: (options: { region: string }) => Promise<{ token: string }>;
/** The batch that Cloudflare Queues passes to a consumer. */
export declare const batch: {
  messages: {
    body: string;
    attempts: number;
    ack(): void;
    retry(options?: { delaySeconds: number }): void;
  }[];
};

// The official `@babelqueue/redis` SDK, which the migration guide starts from.
export type Envelope = { data: Record<string, unknown> };
export declare const RedisPublisher: {
  create(client: Redis, queue: string): { publish(urn: string, data: object): Promise<string> };
};
export declare const RedisConsumer: new (
  client: Redis,
  queue: string,
  handlers: Record<string, (envelope: Envelope) => unknown>,
  options: { maxTries: number },
) => { run(shouldContinue: () => boolean): Promise<void> };

/** The members of a Cloudflare D1 binding that the samples use. */
export type D1Database = {
  prepare(sql: string): { bind(...values: unknown[]): unknown };
  batch(statements: unknown[]): Promise<unknown>;
};
