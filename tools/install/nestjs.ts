/**
 * Checks the NestJS module in a project that is set up like Nest's own template: compiled by `tsc`
 * with legacy decorators and without `strictFunctionTypes`, to both CommonJS and ES modules.
 *
 * The order of the shutdown relies on an undocumented property of Nest, so `nestjs_versions.ts`
 * repeats the check on the older major versions.
 *
 * @module
 */

import { root } from "../shell.ts";
import { Project, type Setup } from "./project.ts";

export const NEWEST_NEST = 12;

/** The handler finishes before any pool closes, and each pool's last hook can still publish. */
const EXPECTED_OUTPUT = "started, handled order 7 of 2030, closed, closed, closed, closed, " +
  "published, published, published, published, client closed, second import refused";

export function isNestjsTarball(path: string): boolean {
  return /bq-nestjs-\d/.test(path);
}

/** Installs the tarballs of the core and the module with a major version of Nest, and runs them. */
export async function checkNestjsTarball(
  setup: Setup,
  tarballs: readonly string[],
  major: number,
): Promise<void> {
  const project = new Project(setup, `nestjs-${major}`, "@bq/");
  const ours = tarballs.filter((path) => isNestjsTarball(path) || /bq-core-\d/.test(path));
  await project.add("npm", [...ours, ...nestPackages(major)]);
  await checkApplication(project, "@bq/nestjs");
}

/** Adds Nest to a project that has installed the git URL, and runs the module from there. */
export async function checkNestjsFromGitUrl(project: Project): Promise<void> {
  await project.add("npm", nestPackages(NEWEST_NEST));
  await checkApplication(project, "@bq/core/nestjs");
}

function nestPackages(major: number): string[] {
  return [
    `@nestjs/common@${major}`,
    `@nestjs/core@${major}`,
    "reflect-metadata",
    "rxjs@7",
    "zod@4",
  ];
}

async function checkApplication(project: Project, specifier: string): Promise<void> {
  const compilerOptions = {
    module: "nodenext",
    target: "es2023",
    experimentalDecorators: true,
    emitDecoratorMetadata: true,
    strict: false,
    strictNullChecks: true,
    skipLibCheck: true,
    types: ["node"],
    typeRoots: [`${root}node_modules/@types`],
  };
  const files = ["nest.cts", "nest.mts"];
  for (const file of files) project.write(file, application(specifier));
  project.write("tsconfig.nest.json", JSON.stringify({ compilerOptions, files }));
  const tsc = `${root}node_modules/typescript/bin/tsc`;
  await project.expectOnPlatform("node", [tsc, "-p", "tsconfig.nest.json"]);
  await project.expectOnPlatform("node", ["nest.cjs"], [EXPECTED_OUTPUT]);
  await project.expectOnPlatform("node", ["nest.mjs"], [EXPECTED_OUTPUT]);
  await project.expectOnPlatform("bun", ["nest.mjs"], [EXPECTED_OUTPUT]);
}

/** Returns an application that is closed during a handler. It has a pool at each kind of place. */
function application(specifier: string): string {
  return `
import { Global, Injectable, Module, Scope } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { BabelQueue, type DataOf, defineMessage, type HandlerContext, memory } from "@bq/core";
import { BabelQueueModule, Handle } from "${specifier}";
import { z } from "zod";

const Paid = defineMessage("urn:babel:orders:paid", z.object({ id: z.number(), at: z.coerce.date() }));
const steps: string[] = [];
let onStart: () => void;
const started = new Promise<void>((resolve) => onStart = resolve);

@Injectable() class Pool {
  constructor(readonly bq: BabelQueue) {}
  onModuleDestroy() { steps.push("closed"); }
  async onApplicationShutdown() {
    await this.bq.publish("urn:babel:pools:closed", {}, { queue: "audit" });
    steps.push("published");
  }
}
@Injectable({ scope: Scope.REQUEST }) class Orders {
  @Handle(Paid) async ship(order: DataOf<typeof Paid>, ctx: HandlerContext) {
    steps.push("started");
    onStart();
    await new Promise((resolve) => setTimeout(resolve, 200));
    steps.push("handled order " + order.id + " of " + order.at.getUTCFullYear());
  }
}
class Typed {
  @Handle(Paid) fewerFields(order: { id: number }) {}
  @Handle(Paid) noParameters() {}
  @Handle("urn:babel:orders:paid") plainUrn(order: { id: number }) {}
  // @ts-expect-error: the id is a number
  @Handle(Paid) wrongType(order: { id: string }) {}
  // @ts-expect-error: the message has no such field
  @Handle(Paid) extraField(order: { id: number; at: Date; email: string }) {}
  // @ts-expect-error: the second argument is the context
  @Handle(Paid) wrongContext(order: { id: number }, attempt: number) {}
}

const queue = () => BabelQueueModule.forRoot({ transport: () => memory(), deadLetter: true, worker: true });
@Global() @Module({ providers: [Pool] }) class Cache {}
@Module({ providers: [Pool] }) class Database {}
@Module({ imports: [Database], providers: [Pool, Orders] }) class Shop {}
@Module({ imports: [Cache, Shop, queue()], providers: [Pool] }) class App {}
@Module({ imports: [Shop, queue(), queue()] }) class Twice {}

async function main() {
  const app = await NestFactory.createApplicationContext(App, { logger: ["error"] });
  const bq = app.get(BabelQueue);
  await bq.publish(Paid, { id: 7, at: "2030-06-01" });
  await started;
  await app.close();
  steps.push("client " + bq.health().state);
  await NestFactory.createApplicationContext(Twice, { logger: false, abortOnError: false })
    .catch(({ message }) => steps.push(/imported twice/.test(message) ? "second import refused" : message));
  console.log(steps.join(", "));
}
void main();
`;
}
