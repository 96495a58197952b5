/**
 * A NestJS application with a queue worker. The `BabelQueue` client is a provider, handlers get
 * their services by injection, and Nest's lifecycle hooks start and drain the worker.
 *
 * Run `bun main.ts` in this folder, because Nest needs the decorator settings in its
 * `tsconfig.json`. Stop it with Ctrl-C.
 *
 * @module
 */

import {
  type BeforeApplicationShutdown,
  Injectable,
  Module,
  type OnApplicationBootstrap,
  type OnApplicationShutdown,
  type OnModuleInit,
} from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import process from "node:process";
import { BabelQueue, defineMessage, memory } from "@bq/core";
import { z } from "zod";

const OrderCreated = defineMessage("urn:babel:orders:created", z.object({ order_id: z.number() }));

/** Starts the worker once all handlers are registered, and drains it before the providers close. */
@Injectable()
class QueueWorker
  implements OnApplicationBootstrap, BeforeApplicationShutdown, OnApplicationShutdown {
  readonly #bq: BabelQueue;

  constructor(bq: BabelQueue) {
    this.#bq = bq;
  }

  onApplicationBootstrap(): void {
    // `run` resolves only when the worker stops, so awaiting it would block startup. It rejects
    // only on a fatal error, in which case we send SIGTERM to shut the application down.
    this.#bq.run({ concurrency: 10 }).catch((error) => {
      console.error(error);
      process.kill(process.pid, "SIGTERM");
    });
  }

  /**
   * Waits for the running handlers. Nest calls `onModuleDestroy` before this hook, so a provider
   * that handlers use must close in `onApplicationShutdown` instead, as `Mailer` does.
   */
  beforeApplicationShutdown(): Promise<void> {
    return this.#bq.stop();
  }

  onApplicationShutdown(): Promise<void> {
    return this.#bq.close();
  }
}

/**
 * Provides the client. In a real service, replace `memory()` with a broker's transport, such as
 * `redis(config.get("REDIS_URL"))`.
 */
@Module({
  providers: [
    {
      provide: BabelQueue,
      useFactory: () => new BabelQueue(memory(), { queue: "orders", deadLetter: true }),
    },
    QueueWorker,
  ],
  exports: [BabelQueue],
})
class QueueModule {}

@Injectable()
class Mailer implements OnApplicationShutdown {
  async confirm(orderId: number): Promise<void> {
    console.log(`mailing order ${orderId}`);
    await new Promise((resolve) => setTimeout(resolve, 500));
    console.log(`mailed order ${orderId}`);
  }

  onApplicationShutdown(): void {
    console.log("mailer closed");
  }
}

@Injectable()
class Orders implements OnModuleInit {
  readonly #bq: BabelQueue;
  readonly #mailer: Mailer;

  constructor(bq: BabelQueue, mailer: Mailer) {
    this.#bq = bq;
    this.#mailer = mailer;
  }

  onModuleInit(): void {
    this.#bq.handle(OrderCreated, ({ order_id }) => this.#mailer.confirm(order_id));
  }

  async create(orderId: number): Promise<void> {
    await this.#bq.publish(OrderCreated, { order_id: orderId });
  }
}

@Module({ imports: [QueueModule], providers: [Mailer, Orders] })
class AppModule {}

const app = await NestFactory.createApplicationContext(AppModule, { logger: ["error", "warn"] });
app.enableShutdownHooks();
await app.get(Orders).create(1042);
