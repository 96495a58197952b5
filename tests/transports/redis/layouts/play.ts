/**
 * Runs a _history_ (a random sequence of steps, see `model.ts`) on a real server for
 * `model_test.ts`. Each step is also applied to an in-memory model, which the server must match.
 *
 * @module
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { reemit } from "../../../../core/splice.ts";
import type { Settlement } from "@bq/core/transport";
import { latin, latinText } from "../../../fixtures/bytes.ts";
import type { Fixture } from "../fixture.ts";
import { LegacyModel } from "./legacy_model.ts";
import {
  attemptsOf,
  Bodies,
  type History,
  identityOf,
  isPoison,
  type ReservedDelivery,
  RETRY_AFTER,
  type SettleChoice,
  type Step,
  type WorkerState,
} from "./model.ts";
import { PeerWorker, SecondPassedError, type ThirdWorker } from "../third_worker.ts";
import { ZsetModel } from "./zset_model.ts";

type Model = ZsetModel | LegacyModel;

/** Plays one history on the server and on the model. */
export class HistoryPlayer {
  readonly workers: readonly WorkerState[];
  readonly model: Model;
  readonly bodies: Bodies = new Bodies();
  /** The identities of the messages that have been acknowledged or dead-lettered. */
  readonly #finished: Set<string> = new Set();
  readonly #thirdWorker: ThirdWorker;
  readonly #startSeconds: number;

  constructor(
    fixtures: readonly [Fixture, Fixture],
    history: History,
    thirdWorker: ThirdWorker,
    now: number,
  ) {
    const { migrationBatchSize, skew } = history;
    this.model = fixtures[0].options.layout === "zset"
      ? new ZsetModel(migrationBatchSize)
      : new LegacyModel(migrationBatchSize);
    this.#startSeconds = now;
    fixtures[0].now = now;
    fixtures[1].now = now + skew;
    this.workers = fixtures.map((fixture) => ({ fixture, reserved: [], lastSettled: undefined }));
    this.#thirdWorker = thirdWorker;
  }

  async play(steps: readonly Step[]): Promise<void> {
    try {
      for (const step of steps) {
        await this.#runStep(step);
        await this.assertMatchesModel();
      }
    } catch (error) {
      // If the second changed during a peer's call, the model cannot predict the rest of this
      // history. The test still checks that nothing is lost.
      if (!(error instanceof SecondPassedError)) throw error;
    }
  }

  /** Drains the queue after all leases and delays expire. Every message must then be finished. */
  async drainAndAssertNothingLost(): Promise<void> {
    const worker = this.workers[0]!;
    worker.fixture.now = this.#startSeconds + 1_000_000;
    const subscription = await worker.fixture.subscription();
    for (let emptyReceives = 0; emptyReceives < 2;) {
      const taken = await subscription.receive(50, 0);
      emptyReceives = taken.length === 0 ? emptyReceives + 1 : 0;
      for (const delivery of taken) {
        this.#finished.add(identityOf(latinText(delivery.body)));
        await settleOne(subscription, delivery, { kind: "ack" });
      }
    }
    const { ready, processing, delayed, reserved, deadlines } = await worker.fixture.readKeys();
    assert.deepEqual({ ready, processing, delayed, reserved, deadlines }, {
      ready: [],
      processing: [],
      delayed: [],
      reserved: [],
      deadlines: [],
    });
    const pushed = new Set(this.bodies.pushed.map(identityOf));
    assert.deepEqual(this.#finished, pushed);
  }

  async assertMatchesModel(): Promise<void> {
    const { fixture } = this.workers[0]!;
    this.model.check(await fixture.readKeys(), await fixture.deadLetters());
  }

  async #runStep(step: Step): Promise<void> {
    switch (step.do) {
      case "push": {
        const body = this.bodies.next(step.kind);
        await this.#publish(body);
        return this.model.push(body);
      }
      case "delay": {
        const body = this.bodies.next("canonical");
        await this.#publish(body, step.delayMs);
        if (step.delayMs === 0) return this.model.push(body);
        const { fixture } = this.workers[0]!;
        const score = Math.floor(fixture.now) + Math.ceil(step.delayMs / 1_000);
        return (this.model as ZsetModel).delay(body, score);
      }
      case "clock":
        this.workers[step.worker]!.fixture.now += step.by;
        return;
      case "work":
        return await this.#settleAndReserve(this.workers[step.worker]!, step.max, step.settles);
      case "extend":
        return await this.#extend(this.workers[step.worker]!, step.which);
      case "twice":
        return await this.#assertCannotSettleAgain(this.workers[step.worker]!);
      case "crash":
        this.workers[step.worker]!.reserved = [];
        return;
      case "stock":
        return await this.#runThirdWorker(step.verb, step.which);
    }
  }

  async #publish(body: string, delayMs = 0): Promise<void> {
    const { fixture } = this.workers[0]!;
    const [outcome] = await fixture.transport.publish(fixture.queue, [{
      body: latin(body),
      delayMs,
    }]);
    assert.equal(outcome!.status, "confirmed");
  }

  /** Settles and reserves in one tick, so that the transport combines them into one script call. */
  async #settleAndReserve(
    worker: WorkerState,
    max: number,
    choices: readonly SettleChoice[],
  ): Promise<void> {
    const subscription = await worker.fixture.subscription();
    const settles = choices.flatMap((choice) => {
      const [reserved] = worker.reserved.splice(choice.which, 1);
      return reserved
        ? [{ reserved, settlement: settlementOf(worker.fixture, reserved, choice) }]
        : [];
    });
    const results = settles.map(({ reserved, settlement }) =>
      settleOne(subscription, reserved.delivery, settlement)
    );
    const receiving = max > 0 ? subscription.receive(max, 0) : undefined;
    // Each dead letter has its own call, which is sent before the combined call.
    const expected = new Map<ReservedDelivery, boolean>();
    const deadLetters = settles.filter(({ settlement }) => settlement.kind === "deadLetter");
    const others = settles.filter(({ settlement }) => settlement.kind !== "deadLetter");
    for (const { reserved, settlement } of [...deadLetters, ...others]) {
      expected.set(reserved, this.#settleInModel(worker, reserved, settlement));
    }
    const expectedResults = settles.map(({ reserved }) =>
      expected.get(reserved) ? "settled" : "expired"
    );
    assert.deepEqual(await Promise.all(results), expectedResults);

    if (receiving === undefined) return;
    const taken = await receiving;
    this.#requeueDue(worker.fixture.now);
    const { reserved, deadlines } = await worker.fixture.readKeys();
    const actual = [...reserved, ...deadlines];
    const expectedReservations = this.model.reserve(max, worker.fixture.now, actual);
    assert.deepEqual(
      taken.map(({ body }) => latinText(body)),
      expectedReservations.map(([job]) => job),
    );
    taken.forEach((delivery, index) => {
      const [job, member] = expectedReservations[index]!;
      const poison = worker.fixture.options.layout === "zset" && isPoison(job);
      assert.equal(
        delivery.undecodable ?? false,
        poison,
        `'undecodable' is ${delivery.undecodable} for '${job}'`,
      );
      assert.equal(delivery.leaseUntilMs, (Math.floor(worker.fixture.now) + RETRY_AFTER) * 1_000);
      worker.reserved.push({ delivery, member });
    });
  }

  #requeueDue(now: number): void {
    if (this.model instanceof ZsetModel) this.model.migrate(now);
    else this.model.sweep(now);
  }

  /** Returns false if the model no longer has the reservation. */
  #settleInModel(
    worker: WorkerState,
    { delivery, member }: ReservedDelivery,
    settlement: Settlement,
  ): boolean {
    worker.lastSettled = delivery;
    const body = latinText(delivery.body);
    switch (settlement.kind) {
      case "ack": {
        const isSettled = this.model.ack(member);
        if (isSettled) this.#finished.add(identityOf(body));
        return isSettled;
      }
      case "deadLetter": {
        const isSettled = this.model.deadLetter(member, latinText(settlement.record));
        if (isSettled) this.#finished.add(identityOf(body));
        return isSettled;
      }
      case "retry":
      case "return": {
        const delayMs = settlement.kind === "retry" ? settlement.delayMs : 0;
        const score = Math.floor(worker.fixture.now) + Math.ceil(delayMs / 1_000);
        const payload = settlement.kind === "retry" ? latinText(settlement.body) : body;
        return this.model.release(member, payload, score);
      }
      default:
        return assert.fail(settlement.kind);
    }
  }

  async #extend(worker: WorkerState, which: number): Promise<void> {
    const reserved = worker.reserved[which];
    if (reserved === undefined) return;
    const leaseUntilMs = await (await worker.fixture.subscription()).extend!(reserved.delivery);
    const expected = this.model.extend(reserved.member, worker.fixture.now);
    assert.equal(leaseUntilMs, expected === null ? null : expected * 1_000);
    // The lease is lost permanently, even if an identical message is reserved later.
    if (leaseUntilMs === null) worker.reserved.splice(which, 1);
  }

  async #assertCannotSettleAgain(worker: WorkerState): Promise<void> {
    if (worker.lastSettled === undefined) return;
    const subscription = await worker.fixture.subscription();
    assert.equal(await settleOne(subscription, worker.lastSettled, { kind: "ack" }), "expired");
    assert.equal(await subscription.extend!(worker.lastSettled), null);
  }

  async #runThirdWorker(verb: "pop" | "ack" | "release", which: number): Promise<void> {
    const { model } = this;
    const thirdWorker = this.#thirdWorker;
    if (verb === "pop") {
      // A real peer would block until a message arrives.
      if (thirdWorker instanceof PeerWorker && model.idleAt(thirdWorker.now())) return;
      const taken = await thirdWorker.pop();
      const now = taken?.now ?? thirdWorker.now();
      this.#requeueDue(now);
      return model.reserveForeign(now, taken?.member ?? null);
    }
    if (verb === "ack") {
      const member = await thirdWorker.ack(which);
      if (member !== null && model.ack(member, "first")) {
        this.#finished.add(identityOf(bodyOf(member)));
      }
      return;
    }
    const released = await thirdWorker.release(which);
    if (released === null) return;
    const { member, payload, now } = released;
    model.releaseForeign(member, payload, now);
  }
}

/** Returns a member's body. A legacy member starts with a 32-character token and a colon. */
function bodyOf(member: string): string {
  return member.startsWith("{") ? member : member.slice(33);
}

function settlementOf(
  fixture: Fixture,
  { delivery }: ReservedDelivery,
  { how, delayMs }: SettleChoice,
): Settlement {
  const body = latinText(delivery.body);
  switch (how) {
    case "ack":
    case "return":
      return { kind: how };
    case "retry": {
      if (isPoison(body)) return { kind: "return" };
      const attempts = attemptsOf(body) + 1;
      return { kind: "retry", body: reemit(delivery.body, { attempts }), attempts, delayMs };
    }
    case "deadLetter":
      return {
        kind: "deadLetter",
        record: latin(`record of ${body}`),
        queue: fixture.transport.policy.deadLetterQueue(fixture.queue),
        reason: "failed",
      };
  }
}
