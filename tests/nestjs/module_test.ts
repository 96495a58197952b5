/**
 * Tests `BabelQueueModule` and `@Handle` (`nestjs/`) in real NestJS applications on the memory
 * transport. `tools/install/nestjs.ts` tests the decorator's syntax and types, and older versions.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { BabelQueue, defineMessage, type HandlerContext, memory } from "@bq/core";
import { drain, recorder } from "@bq/core/testing";
import { BabelQueueModule, type BabelQueueModuleOptions, Handle } from "@bq/nestjs";
import {
  Controller,
  type DynamicModule,
  Inject,
  Injectable,
  type ModuleMetadata,
  type OnModuleDestroy,
  Scope,
  UseGuards,
  UseInterceptors,
} from "@nestjs/common";
import { ModulesContainer, REQUEST } from "@nestjs/core";
import { z } from "zod";
import { URN } from "../fixtures/client.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { createApp, handling, queueModule, startApp } from "./fixture.ts";

/** Returns a class `Orders` whose handler `run` records the instance that it is called on. */
function ordersClass(calls: unknown[] = [], message: Parameters<typeof handling>[0] = URN) {
  class Orders {
    run(): void {
      calls.push(this);
    }
  }
  return handling(message, Orders);
}

/** Starts an application, publishes `count` messages, and runs their handlers. */
async function publishAndDrain(metadata: ModuleMetadata, count = 1): Promise<void> {
  const app = await startApp({ imports: [queueModule()], ...metadata });
  const bq = app.get(BabelQueue);
  for (let index = 0; index < count; index++) await bq.publish(URN, {});
  await drain(bq).finally(() => app.close());
}

/** Replaces the module's client, as `overrideProvider` of `@nestjs/testing` does. */
function withClientReplaced(real: DynamicModule, client: object): DynamicModule {
  const providers = real.providers!.map((provider) =>
    "provide" in provider && provider.provide === BabelQueue
      ? { provide: BabelQueue, useValue: client }
      : provider
  );
  return { ...real, providers };
}

function recordingLogger() {
  const entries: { level: string; args: unknown[] }[] = [];
  const at = (level: string) => (...args: unknown[]) => void entries.push({ level, args });
  const logger = { log: at("log"), warn: at("warn"), error: at("error"), debug: at("debug") };
  const find = (pattern: RegExp) => entries.find(({ args }) => pattern.test(String(args[0])));
  return { logger, find };
}

test("without 'worker', nothing is consumed, and a log line says so", async () => {
  const { logger, find } = recordingLogger();
  const app = await startApp({ imports: [queueModule()], providers: [ordersClass()] }, logger);
  const { state } = app.get(BabelQueue).health();
  await app.close();
  assert.equal(state, "idle");
  assert.equal(find(/'worker' is off/)?.level, "log");
});

test("the worker starts after every onApplicationBootstrap, on its handlers' queues", async () => {
  const Invoice = defineMessage("urn:babel:invoices:due", z.object({}), { queue: "invoices" });
  const statesAtBootstrap: string[] = [];
  const slowStarter = {
    provide: "starter",
    inject: [BabelQueue],
    useFactory: (bq: BabelQueue) => ({
      async onApplicationBootstrap() {
        await bq.connect();
        statesAtBootstrap.push(bq.health().state);
      },
    }),
  };
  const app = await startApp({
    imports: [queueModule({ worker: true }), {
      module: class Cache {},
      global: true,
      providers: [slowStarter],
    }],
    providers: [slowStarter, ordersClass(), ordersClass([], Invoice as never)],
  });
  const { queues } = app.get(BabelQueue).health();
  await app.close();
  assert.deepEqual(statesAtBootstrap, ["idle", "idle"]);
  assert.deepEqual(queues.map(({ queue }) => queue).sort(), ["invoices", "orders"]);
});

test("forRootAsync() injects its options, and applies the plugins and the worker's options", async () => {
  const steps: string[] = [];
  const settings = { provide: "queue", useValue: "urgent" };
  const queue = BabelQueueModule.forRootAsync({
    imports: [{ module: class Settings {}, providers: [settings], exports: ["queue"] }],
    inject: ["queue"],
    useFactory: (name: string) =>
      Promise.resolve<BabelQueueModuleOptions>({
        transport: () => memory(),
        deadLetter: true,
        plugins: [(ctx: HandlerContext, next: () => Promise<void>) => {
          steps.push(ctx.queue);
          return next();
        }],
        worker: { queues: [name] },
      }),
  });
  const app = await startApp({ imports: [queue], providers: [ordersClass()] });
  await app.get(BabelQueue).publish(URN, {}, { queue: "urgent" });
  await eventually(() => steps.length > 0).finally(() => app.close());
  assert.deepEqual(steps, ["urgent"]);
});

test("one module works in two applications in turn, and each closes its client", async () => {
  const calls: unknown[] = [];
  const metadata = { imports: [queueModule()], providers: [ordersClass(calls)] };
  for (const count of [1, 2]) {
    const app = await startApp(metadata);
    const bq = app.get(BabelQueue);
    await bq.publish(URN, {});
    await drain(bq).finally(() => app.close());
    assert.equal(calls.length, count);
    assert.equal(bq.health().state, "closed");
  }
});

type Orders = ReturnType<typeof ordersClass>;
const PLACES: Record<string, (target: Orders) => ModuleMetadata> = {
  "a controller": (target) => (Controller()(target), { controllers: [target] }),
  "a base class": (target) => ({ providers: [class extends target {}] }),
  "a provider with an alias": (target) => ({
    providers: [target, { provide: "alias", useExisting: target }],
  }),
  "a scoped provider with an alias": (target) => {
    Injectable({ scope: Scope.REQUEST })(target);
    return { providers: [target, { provide: "alias", useExisting: target }] };
  },
  "a factory's result": (target) => ({
    providers: [{ provide: "made", useFactory: () => new target() }],
  }),
  "a subclass that marks it again": (target) => ({
    providers: [handling(
      URN,
      class extends target {
        override run(): void {
          super.run();
        }
      },
    )],
  }),
};

for (const [place, metadataFor] of Object.entries(PLACES)) {
  test(`a handler in ${place} gets its message once`, async () => {
    const calls: unknown[] = [];
    const target = ordersClass(calls);
    await publishAndDrain(metadataFor(target));
    assert.equal(calls.length, 1);
    assert.ok(calls[0] instanceof target, `this is ${calls[0]}`);
  });
}

test("a handler is called through a decorator that has replaced its method", async () => {
  const calls: unknown[] = [];
  const target = ordersClass();
  target.prototype.run = () => void calls.push("wrapper");
  await publishAndDrain({ providers: [target] });
  assert.deepEqual(calls, ["wrapper"]);
});

for (
  const [name, scope] of [["request-scoped", Scope.REQUEST], [
    "transient",
    Scope.TRANSIENT,
  ]] as const
) {
  test(`a ${name} provider gets an instance for each message`, async () => {
    const calls: unknown[] = [];
    const target = ordersClass(calls);
    Injectable({ scope })(target);
    await publishAndDrain({ providers: [target] }, 2);
    assert.equal(new Set(calls).size, 2);
  });
}

test("REQUEST is the handler's context", async () => {
  const matches: boolean[] = [];
  class Orders {
    declare request: HandlerContext;
    run(_: unknown, ctx: HandlerContext): void {
      matches.push(this.request === ctx);
    }
  }
  Inject(REQUEST)(Orders.prototype, "request");
  await publishAndDrain({ providers: [handling(URN, Orders)] }, 2);
  assert.deepEqual(matches, [true, true]);
});

test("events go to Nest's logger, and onFinalFailure has the provider as `this`", async () => {
  const { logger, find } = recordingLogger();
  const receivers: unknown[] = [];
  class Orders {
    run(): void {
      throw new Error("the ledger is down");
    }
  }
  handling(URN, Orders, {
    maxAttempts: 1,
    onFinalFailure(this: unknown) {
      receivers.push(this);
    },
  });
  const app = await startApp({ imports: [queueModule()], providers: [Orders] }, logger);
  await app.get(BabelQueue).publish(URN, {});
  await app.get(BabelQueue).consume({ waitMs: 0 }).finally(() => app.close());

  assert.deepEqual(receivers, [app.get(Orders)]);
  // Nest adds the logger's name, and would print each further argument as an entry.
  assert.deepEqual(find(/^BabelQueue connected/)?.args, ["BabelQueue connected", "BabelQueue"]);
  assert.match(String(find(/^BabelQueue failed/)?.args[0]), /the ledger is down/);
});

test("a failure is logged as one string, with its code, stack and causes but no other member", async () => {
  const { logger, find } = recordingLogger();
  function bookCarrier(): never {
    const cause = Object.assign(new Error("the certificate has expired"), { key: "hidden-word" });
    throw Object.assign(new Error("request failed", { cause }), {
      key: "hidden-word",
      code: "E_CARRIER",
    });
  }
  class Orders {
    run(): void {
      bookCarrier();
    }
  }
  const providers = [handling(URN, Orders, { maxAttempts: 1 })];
  const app = await startApp({ imports: [queueModule()], providers }, logger);
  await app.get(BabelQueue).publish(URN, {});
  await app.get(BabelQueue).consume({ waitMs: 0 }).finally(() => app.close());

  const [text, ...otherArgs] = find(/^BabelQueue failed/)!.args as string[];
  assert.deepEqual(otherArgs, ["BabelQueue"]);
  assert.match(text!, /^.* errorCode=E_CARRIER\n/);
  assert.match(text!, /\n +at bookCarrier /);
  assert.match(text!, /\n +Caused by: Error: the certificate has expired$/);
  assert.doesNotMatch(text!, /hidden-word/);
});

for (
  const { what, code, logged } of [
    { what: "its cause's code if it has none", code: undefined, logged: "23505" },
    { what: "its own code rather than its cause's", code: "E_QUERY", logged: "E_QUERY" },
  ]
) {
  test(`a failure is logged with ${what}`, async () => {
    const { logger, find } = recordingLogger();
    class Orders {
      run(): void {
        const cause = Object.assign(new Error("duplicate key"), { code: "23505" });
        throw Object.assign(new Error("query failed", { cause }), { code });
      }
    }
    const providers = [handling(URN, Orders, { maxAttempts: 1 })];
    const app = await startApp({ imports: [queueModule()], providers }, logger);
    await app.get(BabelQueue).publish(URN, {});
    await app.get(BabelQueue).consume({ waitMs: 0 }).finally(() => app.close());

    const text = String(find(/^BabelQueue failed/)!.args[0]);
    assert.deepEqual(text.match(/errorCode=.*/g), [`errorCode=${logged}`]);
  });
}

test("with onEvent, no event goes to Nest's logger", async () => {
  const { logger, find } = recordingLogger();
  const seen = recorder();
  const app = await startApp({ imports: [queueModule({ onEvent: seen })] }, logger);
  await app.get(BabelQueue).connect().finally(() => app.close());
  assert.equal(seen.of("connected").length, 1);
  assert.equal(find(/^BabelQueue connected/), undefined);
});

test("the module does nothing with a stub that replaces the client", async () => {
  const stub = { publish: () => Promise.resolve("id") };
  const imports = [withClientReplaced(queueModule({ worker: true }), stub)];
  const app = await startApp({ imports, providers: [ordersClass()] });
  assert.equal(app.get(BabelQueue), stub);
  await app.close();
});

test("close() without init() closes the module's own client", async () => {
  const app = await createApp({ imports: [queueModule()] });
  const bq = app.get(BabelQueue);
  await bq.publish(URN, {});

  await app.close();

  assert.equal(bq.health().state, "closed");
});

test("close() without init() leaves a supplied client open, even another application's", async () => {
  const queue = queueModule();
  const owner = await createApp({ imports: [queue] });
  const bq = owner.get(BabelQueue);
  const borrower = await createApp({ imports: [withClientReplaced(queue, bq)] });

  await borrower.close();

  const { state } = bq.health();
  await owner.close();
  assert.equal(state, "idle");
});

function withDecorator(decorator: MethodDecorator): Orders {
  const target = ordersClass();
  decorator(target.prototype, "run", Object.getOwnPropertyDescriptor(target.prototype, "run")!);
  return target;
}

const withOptions = (options: object) => (): ModuleMetadata => ({
  imports: [queueModule(options)],
  providers: [ordersClass()],
});
const withProviders = (...providers: NonNullable<ModuleMetadata["providers"]>) => ({
  imports: [queueModule({ worker: true })],
  providers,
});
const GUARD = { canActivate: () => false };

const MISTAKES: { what: string; metadata(): ModuleMetadata; error: RegExp }[] = [
  { what: "'worker' as text", metadata: withOptions({ worker: "false" }), error: /not a string/ },
  {
    what: "a signal for the worker",
    metadata: withOptions({ worker: { signal: AbortSignal.abort() } }),
    error: /takes no signals/,
  },
  {
    what: "a bad option of the worker",
    metadata: withOptions({ worker: { concurrency: 0 } }),
    error: /'concurrency'/,
  },
  { what: "a misspelt option", metadata: withOptions({ workers: true }), error: /'workers'/ },
  {
    what: "a transport that is no function",
    metadata: withOptions({ transport: memory() }),
    error: /'transport' must be a function/,
  },
  { what: "a worker without handlers", metadata: () => withProviders(), error: /@Handle/ },
  {
    what: "a queue that no handler serves",
    metadata: () => ({
      imports: [queueModule({ worker: { queues: ["mail"] } })],
      providers: [handling(
        URN,
        class {
          run() {}
        },
        { queue: "orders" },
      )],
    }),
    error: /no handler serves the queue 'mail'/,
  },
  {
    what: "a bad option of a handler",
    metadata: () =>
      withProviders(handling(
        URN,
        class Mail {
          run() {}
        },
        { maxAttempts: 0 },
      )),
    error: /^Cannot register Mail\.run: .*'maxAttempts'/,
  },
  {
    what: "two handlers of one message",
    metadata: () =>
      withProviders(
        ordersClass(),
        handling(
          URN,
          class Mail {
            run() {}
          },
        ),
      ),
    error: /^Cannot register Mail\.run: .*The other handler is Orders\.run$/,
  },
  {
    what: "a provider of two modules",
    metadata() {
      const providers = [ordersClass()];
      return { imports: [queueModule(), { module: class Billing {}, providers }], providers };
    },
    error: /Orders\.run: .*a provider of two modules/,
  },
  {
    what: "a second forRoot()",
    metadata: () => ({ imports: [queueModule(), queueModule()] }),
    error: /BabelQueueModule: it is imported twice/,
  },
  {
    what: "request-scoped options",
    metadata: () => ({
      imports: [BabelQueueModule.forRootAsync({
        inject: [REQUEST],
        useFactory: () => ({ transport: () => memory() }),
      })],
    }),
    error: /request-scoped/,
  },
  {
    what: "a guard on a handler",
    metadata: () => withProviders(withDecorator(UseGuards(GUARD))),
    error: /Orders\.run: @UseGuards does not apply/,
  },
  {
    what: "a guard on a handler's class",
    metadata() {
      const target = ordersClass();
      UseGuards(GUARD)(target);
      return withProviders(target);
    },
    error: /Orders\.run: @UseGuards does not apply/,
  },
  {
    what: "an interceptor on a handler",
    metadata: () =>
      withProviders(withDecorator(UseInterceptors({ intercept: (_, next) => next.handle() }))),
    error: /Orders\.run: @UseInterceptors does not apply/,
  },
];

for (const { what, metadata, error } of MISTAKES) {
  test(`the startup fails for ${what}`, async () => {
    await assert.rejects(startApp(metadata()), { message: error });
  });
}

test("the startup fails if Nest's modules have no `distance`", async () => {
  const real = queueModule();
  const [edge, ...otherImports] = real.imports as DynamicModule[];
  const [hooks] = edge!.providers as { useFactory(modules: unknown, rest: unknown): unknown }[];
  const useFactory = (modules: ModulesContainer, rest: unknown) =>
    hooks!.useFactory(new Map([...modules].map(([id, { metatype }]) => [id, { metatype }])), rest);
  const imports = [{ ...edge!, providers: [{ ...hooks, useFactory }] }, ...otherImports];
  await assert.rejects(startApp({ imports: [{ ...real, imports } as DynamicModule] }), {
    code: "unsupported",
  });
});

test("@Handle refuses a static method, and names it", () => {
  class Orders {
    static run(): void {}
  }
  assert.throws(
    () => Handle(URN)(Orders, "run", { value: Orders.run }),
    /Orders\.run: it is not an/,
  );
});

test("@Handle as a standard decorator names the compiler option that is missing", () => {
  const decorate = Handle(URN) as unknown as (method: unknown, context: unknown) => void;
  assert.throws(() => decorate(() => {}, { kind: "method" }), /experimentalDecorators/);
});

/** The methods with which Nest calls one hook on every module. */
interface HookCaller {
  callInitHook(): Promise<void>;
  callBootstrapHook(): Promise<void>;
  callDestroyHook(): Promise<void>;
}

test("when two shutdowns overlap, both wait for the running handler", async () => {
  const steps: string[] = [];
  const gate = Promise.withResolvers<void>();
  class Orders {
    async run(): Promise<void> {
      steps.push("handler started");
      await gate.promise;
      steps.push("handler finished");
    }
    onModuleDestroy(): void {
      steps.push("closed");
    }
  }
  const providers = [handling(URN, Orders)];
  const app = await startApp({ imports: [queueModule({ worker: true })], providers });
  await app.get(BabelQueue).publish(URN, {});
  await eventually(() => steps.length > 0);

  // Nest 10 runs the hooks for each call of `close`, whereas Nest 12 joins overlapping calls.
  const shutdowns = [app.close(), (app as unknown as HookCaller).callDestroyHook()];
  // Nest calls hooks without timers, so a shutdown that does not wait has ended by the next one.
  setTimeout(gate.resolve, 0);
  await Promise.all(shutdowns);

  assert.deepEqual(steps, ["handler started", "handler finished", "closed", "closed"]);
});

test("the worker does not start if the shutdown has begun during the startup", async () => {
  const interrupter = {
    provide: "interrupter",
    inject: [ModulesContainer],
    useFactory: (modules: ModulesContainer) => ({
      // An HTTP application that gets a signal calls this hook without waiting for its startup.
      async onApplicationBootstrap(): Promise<void> {
        for (const { providers } of modules.values()) {
          for (const { instance } of providers.values()) {
            await (instance as Partial<OnModuleDestroy> | undefined)?.onModuleDestroy?.();
          }
        }
      },
    }),
  };
  const providers = [ordersClass(), interrupter];

  const app = await startApp({ imports: [queueModule({ worker: true })], providers });
  const { queues } = app.get(BabelQueue).health();
  await app.close();

  assert.deepEqual(queues, []);
});

test("startup hooks that run twice, as in a Nest 10 microservice, start one worker", async () => {
  const app = await startApp({
    imports: [queueModule({ worker: true })],
    providers: [ordersClass()],
  });
  try {
    await (app as unknown as HookCaller).callInitHook();
    await (app as unknown as HookCaller).callBootstrapHook();
    assert.equal(app.get(BabelQueue).health().queues.length, 1);
  } finally {
    await app.close();
  }
});
