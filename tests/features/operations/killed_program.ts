/**
 * A child program of `redis_test.ts`. It redrives the dead letters of shop 1, and kills itself at
 * the step `killAt`. Steps count from 0, with one before and one after each `publish` and `remove`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { planRedrive } from "@bq/core/operations";
import { redis } from "@bq/redis";

const [url, queue, killAt] = process.argv.slice(2);
let stepsUntilKill = Number(killAt);

function countStepOrDie(): void {
  if (stepsUntilKill === 0) process.kill(process.pid, "SIGKILL");
  stepsUntilKill--;
}

async function withKillSteps<T>(call: () => Promise<T>): Promise<T> {
  countStepOrDie();
  const result = await call();
  countStepOrDie();
  return result;
}

const bq = new BabelQueue(redis(url!));
const { transport } = bq;
const { publish, remove } = transport;
transport.publish = (...args) => withKillSteps(() => publish.apply(transport, args));
transport.remove = (...args) => withKillSteps(() => remove!.apply(transport, args));
await (await planRedrive(bq, queue!, { where: "data.shop:1" })).apply();
await bq.close();
