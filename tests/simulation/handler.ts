/**
 * The message handler of a simulated worker. It usually waits briefly and returns, but the seed's
 * faults can make it fail in every way that user code can.
 *
 * @module
 */

import { NonRetriableError, RetryAfterError } from "../../core/errors.ts";
import type { HandlerContext } from "../../runtime/api/context.ts";
import type { Delivered } from "./delivered.ts";
import type { Process } from "./process.ts";

/** Handles one message, and records the call's start and outcome for the rule checks. */
export function handle(
  process: Process,
  data: object,
  ctx: HandlerContext,
  timeoutMs: number,
): unknown {
  const { simulated, transport } = process;
  const { time } = simulated;
  const [subscription, delivered] = transport.find(ctx.headers);
  const call = transport.rules.handlerStarts(subscription, delivered, ctx.attempt, timeoutMs);
  const { message } = delivered.item;
  if ((data as { serial?: unknown }).serial !== message.serial) {
    transport.rules.reportViolation("a handler gets the data of its message", String(delivered));
  }
  const recordOutcome = (state: "returned" | "threw", error?: unknown): void => {
    call.state = state;
    call.isNonRetriable = error instanceof NonRetriableError;
    call.endedAtMs = time.nowMs;
    call.endedInStep = time.steps;
    if (state === "returned") message.handled++;
    if (process.alive) {
      simulated.log.step(process.name, `handler of ${delivered} ${state} ${describeError(error)}`);
    }
  };
  return act(process, ctx, delivered, recordOutcome);
}

/** Does a handler's work, with its faults. Calls `onFinish` just before it returns or throws. */
export function act(
  process: Process,
  ctx: HandlerContext,
  delivered: Delivered,
  onFinish: (state: "returned" | "threw", error?: unknown) => void,
): unknown {
  const { chance, faults, time } = process.simulated;
  if (faults.strikes("handler blocks")) time.block(chance.pick([1, 40, 400, 3_000]));
  if (chance.hits(0.2)) return workSynchronously(process, onFinish);
  return workAsynchronously(process, ctx, delivered, onFinish);
}

function workSynchronously(
  process: Process,
  onFinish: (state: "returned" | "threw", error?: unknown) => void,
): void {
  const failure = drawFailure(process);
  if (failure) {
    onFinish("threw", failure.error);
    throw failure.error;
  }
  onFinish("returned");
}

async function workAsynchronously(
  process: Process,
  ctx: HandlerContext,
  delivered: Delivered,
  onFinish: (state: "returned" | "threw", error?: unknown) => void,
): Promise<void> {
  const { transport, simulated: { chance, faults, time } } = process;
  try {
    await process.wait(chance.pick([0, 0, 1, 10, 80, 400]));
    // Once a message has killed a worker, it does so on every delivery until the faults are off.
    delivered.item.message.deadly ||= faults.strikes("handler kills");
    if (delivered.item.message.deadly && !faults.healed) {
      process.kill();
      process.replace();
      // The process is dead, so its handler never finishes.
      await new Promise(() => {});
    }
    if (faults.strikes("handler publishes")) await process.publisher.publishFromHandler(ctx);
    if (faults.strikes("handler stops")) await process.stop();
    if (faults.strikes("handler closes")) await process.close();
    if (faults.strikes("handler hangs")) await new Promise(() => {});
    const ignoresAbort = faults.strikes("handler deaf");
    if (ignoresAbort || faults.strikes("handler slow")) {
      const signal = ignoresAbort ? undefined : ctx.signal;
      await process.wait(chance.pick([20, 300, 4_000, 40_000]), signal);
      // By the time the delivery is settled or its lease is lost, the signal must have aborted.
      if (signal && !signal.aborted && delivered.takenAway(time)) {
        transport.rules.reportViolation(
          "a handler is aborted when its message is taken away",
          String(delivered),
        );
      }
      signal?.throwIfAborted();
    }
    const failure = drawFailure(process);
    if (failure) throw failure.error;
  } catch (error) {
    onFinish("threw", error);
    throw error;
  }
  onFinish("returned");
}

/** Decides whether the handler throws. The error is wrapped because it may itself be null. */
function drawFailure({ simulated }: Process): { error: unknown } | null {
  const { chance, faults } = simulated;
  if (faults.strikes("handler throws")) return { error: new Error("the handler failed") };
  if (faults.strikes("handler throws odd")) {
    return { error: chance.pick(["a text", undefined, null, 0, Object.create(null)]) };
  }
  if (faults.strikes("handler gives up")) return { error: new NonRetriableError("hopeless") };
  if (faults.strikes("handler postpones")) {
    return { error: new RetryAfterError(chance.pick([0, 50, 2_000, 100_000]), "not now") };
  }
  return null;
}

function describeError(error: unknown): string {
  if (error instanceof Error) return error.name;
  return error === undefined ? "" : typeof error;
}
