/**
 * A NestJS application with a queue worker. `BabelQueueModule` provides the client, registers the
 * `@Handle` methods, and lets running handlers finish before any provider closes.
 *
 * Run `bun main.ts` in this folder, because Nest needs the decorator settings in its
 * `tsconfig.json`. Stop it with Ctrl-C.
 *
 * @module
 */

import { Injectable, Module, type OnModuleDestroy } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
// deno-lint-ignore verbatim-module-syntax -- Nest needs the class at run time to inject it.
import { BabelQueue, type DataOf, defineMessage, memory } from "@bq/core";
import { BabelQueueModule, Handle } from "@bq/nestjs";
import { z } from "zod";

const OrderCreated = defineMessage("urn:babel:orders:created", z.object({ order_id: z.number() }));

@Injectable()
class Mailer implements OnModuleDestroy {
  async confirm(orderId: number): Promise<void> {
    console.log(`mailing order ${orderId}`);
    await new Promise((resolve) => setTimeout(resolve, 500));
    console.log(`mailed order ${orderId}`);
  }

  onModuleDestroy(): void {
    console.log("mailer closed");
  }
}

@Injectable()
class Orders {
  constructor(private readonly bq: BabelQueue, private readonly mailer: Mailer) {}

  async create(orderId: number): Promise<void> {
    await this.bq.publish(OrderCreated, { order_id: orderId });
  }

  @Handle(OrderCreated, { maxAttempts: 5 })
  async confirm(order: DataOf<typeof OrderCreated>): Promise<void> {
    await this.mailer.confirm(order.order_id);
  }
}

@Module({
  imports: [
    BabelQueueModule.forRoot({
      // In a real service, use a broker's transport, such as `redis(url)`.
      transport: () => memory(),
      queue: "orders",
      worker: { concurrency: 10 },
    }),
  ],
  providers: [Mailer, Orders],
})
class AppModule {}

const app = await NestFactory.createApplicationContext(AppModule, { logger: ["error", "warn"] });
app.enableShutdownHooks(["SIGTERM", "SIGINT"]);
await app.get(Orders).create(1042);
