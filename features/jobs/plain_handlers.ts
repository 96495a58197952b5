/**
 * Stops a job from running in a _plain_ handler, one that `bq.handle` or `handleBatch` has added.
 * Such a handler stores no outcome, so the job would stay `waiting`, and keep its id in use.
 *
 * Only the job's record shows that a message is a job, and ordinary messages must not cost a read
 * each. So the first message of each URN and queue decides: if it is no job, or the store does not
 * answer in time, the later ones are not checked.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { BoundedMap } from "../../internal/util/bounded_map.ts";
import { sleep } from "../../internal/util/timeouts.ts";
import { isWorkerd } from "../../internal/util/workerd.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import { isUsableId } from "./record_format.ts";
import type { Records } from "./record_store.ts";
import { holdsId } from "./restart_fields.ts";

/** The longest that a message waits for its record. */
const READ_WAIT_MS = 1_000;
const MAX_ROUTES = 10_000;

/** Whether the first message of a URN and queue was a job. A promise while its record is read. */
type Verdict = boolean | Promise<boolean>;

export class PlainHandlerCheck {
  readonly #loadRecords: () => Promise<Records>;
  readonly #verdictsByRoute: Map<string, Verdict> = new BoundedMap(MAX_ROUTES);

  constructor(loadRecords: () => Promise<Records>) {
    this.#loadRecords = loadRecords;
  }

  /**
   * Rejects if the message is a job that is not done. Returns undefined if it needs no check. The
   * error is retriable, because in a rolling deploy another worker may have the job's handler.
   */
  check(ctx: MessageContext): Promise<void> | undefined {
    const route = `${ctx.queue}\n${ctx.urn}`;
    const verdict = this.#verdictsByRoute.get(route);
    // Another consumer group may run the job, while this one handles its message as an event.
    if (verdict === false || ctx["~copyFor"] !== undefined) return undefined;
    const checking = verdict === undefined
      ? this.#checkFirst(route, ctx)
      : this.#checkLater(verdict, ctx);
    return ctx.untimed(checking).then((isJob) => {
      if (isJob) throw plainHandlerError(ctx);
    });
  }

  async #checkFirst(route: string, ctx: MessageContext): Promise<boolean> {
    const reading = this.#isOpenJob(ctx);
    // On Cloudflare Workers (workerd), a read dies with the request that began it, so other
    // requests must not wait for it.
    if (!isWorkerd()) this.#verdictsByRoute.set(route, reading);
    const isJob = await reading;
    this.#verdictsByRoute.set(route, isJob);
    return isJob;
  }

  async #checkLater(verdict: Verdict, ctx: MessageContext): Promise<boolean> {
    return await verdict && await this.#isOpenJob(ctx);
  }

  /** Never rejects. A record that cannot be read in time counts as absent. */
  async #isOpenJob({ messageId, queue, urn }: MessageContext): Promise<boolean> {
    const records = await this.#loadRecords().catch(() => undefined);
    if (records === undefined || !isUsableId(messageId)) return false;
    const reading = records.read(messageId).then(({ record }) => record, () => undefined);
    const wasReadInTime = await sleep(records.clock, READ_WAIT_MS, reading);
    const record = wasReadInTime ? await reading : undefined;
    return holdsId(record, records.now()) && record.state !== "done" && record.urn === urn &&
      record.queue === queue;
  }
}

function plainHandlerError({ messageId, urn }: MessageContext): BabelQueueError {
  return new BabelQueueError(
    "unsupported",
    `Cannot run job '${messageId}' in a handler that does not track jobs: register '${urn}' with ` +
      "jobs.handle(), or publish it with bq.publish()",
  );
}
