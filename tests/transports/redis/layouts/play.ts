/**
 * Runs one history on a server, and compares each step with the model.
 *
 * @module
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import { reemit } from "@bq/core/codec";
import type { Settlement } from "@bq/core/transport";
import { latin, latinText } from "../../../fixtures/bytes.ts";
import type { Fixture } from "../fixture.ts";
import { LegacyModel } from "./legacy_model.ts";
import {
  attemptsOf,
  Bodies,
  type Choice,
  type Hand,
  type History,
  identityOf,
  isPoison,
  type ReservedDelivery,
  RETRY_AFTER,
  type Step,
} from "./model.ts";
import { PeerWorker, SecondPassedError, type ThirdWorker } from "../third_worker.ts";
import { ZsetModel } from "./zset_model.ts";

type Model = ZsetModel | LegacyModel;

/** One history being played. */
export class Play {
  readonly hands: readonly Hand[];
  readonly model: Model;
  readonly bodies: Bodies = new Bodies();
  readonly #ended: Set<string> = new Set();
  readonly #third: ThirdWorker;
  readonly #now: number;

  constructor(
    fixtures: readonly [Fixture, Fixture],
    history: History,
    third: ThirdWorker,
    now: number,
  ) {
    const { migrationBatchSize, skew } = history;
    this.model = fixtures[0].options.layout === "zset"
      ? new ZsetModel(migrationBatchSize)
      : new LegacyModel(migrationBatchSize);
    this.#now = now;
    fixtures[0].now = now;
    fixtures[1].now = now + skew;
    this.hands = fixtures.map((fixture) => ({ fixture, reserved: [], last: undefined }));
    this.#third = third;
  }

  async play(steps: readonly Step[]): Promise<void> {
    try {
      for (const step of steps) {
        await this.#step(step);
        await this.check();
      }
    } catch (error) {
      // The model cannot predict the rest of this history. The test still checks that nothing is
      // lost.
      if (!(error instanceof SecondPassedError)) throw error;
    }
  }

  /** Checks that nothing is lost: a later worker finishes every message. */
  async drain(): Promise<void> {
    const hand = this.hands[0]!;
    hand.fixture.now = this.#now + 1_000_000;
    const subscription = await hand.fixture.subscription();
    for (let idle = 0; idle < 2;) {
      const taken = await subscription.receive(50, 0);
      idle = taken.length === 0 ? idle + 1 : 0;
      for (const delivery of taken) {
        this.#ended.add(identityOf(latinText(delivery.body)));
        await settleOne(subscription, delivery, { kind: "ack" });
      }
    }
    const { ready, processing, delayed, reserved, deadlines } = await hand.fixture.readKeys();
    assert.deepEqual([ready, processing, delayed, reserved, deadlines], [[], [], [], [], []]);
    const pushed = new Set(this.bodies.pushed.map(identityOf));
    assert.deepEqual(this.#ended, pushed, "what was pushed, and what was ended");
  }

  async check(): Promise<void> {
    const { fixture } = this.hands[0]!;
    this.model.check(await fixture.readKeys(), await fixture.deadLetters());
  }

  async #step(step: Step): Promise<void> {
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
        const { fixture } = this.hands[0]!;
        const score = Math.floor(fixture.now) + Math.ceil(step.delayMs / 1_000);
        return (this.model as ZsetModel).delay(body, score);
      }
      case "clock":
        this.hands[step.worker]!.fixture.now += step.by;
        return;
      case "work":
        return await this.#work(this.hands[step.worker]!, step.max, step.settles);
      case "extend":
        return await this.#extend(this.hands[step.worker]!, step.which);
      case "twice":
        return await this.#twice(this.hands[step.worker]!);
      case "crash":
        this.hands[step.worker]!.reserved = [];
        return;
      case "stock":
        return await this.#foreign(step.verb, step.which);
    }
  }

  async #publish(body: string, delayMs = 0): Promise<void> {
    const { fixture } = this.hands[0]!;
    const [outcome] = await fixture.transport.publish(fixture.queue, [{
      body: latin(body),
      delayMs,
    }]);
    assert.equal(outcome!.status, "confirmed");
  }

  /** Settles and reserves in one tick, so that all of it is one call. */
  async #work(hand: Hand, max: number, choices: readonly Choice[]): Promise<void> {
    const subscription = await hand.fixture.subscription();
    const settles = choices.flatMap((choice) => {
      const [reserved] = hand.reserved.splice(choice.which, 1);
      return reserved
        ? [{ reserved, settlement: settlementOf(hand.fixture, reserved, choice) }]
        : [];
    });
    const answers = settles.map(({ reserved, settlement }) =>
      settleOne(subscription, reserved.delivery, settlement)
    );
    const taking = max > 0 ? subscription.receive(max, 0) : undefined;
    // A record has its own call, which is sent before the fused call.
    const expected = new Map<ReservedDelivery, boolean>();
    const alone = settles.filter(({ settlement }) => settlement.kind === "deadLetter");
    for (
      const { reserved, settlement } of [
        ...alone,
        ...settles.filter((one) => !alone.includes(one)),
      ]
    ) {
      expected.set(reserved, this.#settle(hand, reserved, settlement));
    }
    const wantedAnswers = settles.map(({ reserved }) =>
      expected.get(reserved) ? "settled" : "expired"
    );
    assert.deepEqual(await Promise.all(answers), wantedAnswers);
    if (taking === undefined) return;
    const taken = await taking;
    this.#requeueDue(hand.fixture.now);
    const { reserved, deadlines } = await hand.fixture.readKeys();
    const actual = [...reserved, ...deadlines];
    const wanted = this.model.reserve(max, hand.fixture.now, actual);
    assert.deepEqual(taken.map(({ body }) => latinText(body)), wanted.map(([job]) => job));
    taken.forEach((delivery, at) => {
      const [job, member] = wanted[at]!;
      const poison = hand.fixture.options.layout === "zset" && isPoison(job);
      assert.equal(delivery.undecodable ?? false, poison, "whether it is poison");
      assert.equal(delivery.leaseUntilMs, (Math.floor(hand.fixture.now) + RETRY_AFTER) * 1_000);
      hand.reserved.push({ delivery, member });
    });
  }

  #requeueDue(now: number): void {
    if (this.model instanceof ZsetModel) this.model.migrate(now);
    else this.model.sweep(now);
  }

  #settle(hand: Hand, { delivery, member }: ReservedDelivery, settlement: Settlement): boolean {
    hand.last = delivery;
    const body = latinText(delivery.body);
    switch (settlement.kind) {
      case "ack": {
        const done = this.model.ack(member);
        if (done) this.#ended.add(identityOf(body));
        return done;
      }
      case "deadLetter": {
        const done = this.model.deadLetter(member, latinText(settlement.record));
        if (done) this.#ended.add(identityOf(body));
        return done;
      }
      case "retry":
      case "return": {
        const delayMs = settlement.kind === "retry" ? settlement.delayMs : 0;
        const score = Math.floor(hand.fixture.now) + Math.ceil(delayMs / 1_000);
        const payload = settlement.kind === "retry" ? latinText(settlement.body) : body;
        return this.model.release(member, payload, score);
      }
      default:
        return assert.fail(settlement.kind);
    }
  }

  async #extend(hand: Hand, which: number): Promise<void> {
    const reserved = hand.reserved[which];
    if (reserved === undefined) return;
    const until = await (await hand.fixture.subscription()).extend!(reserved.delivery);
    const expected = this.model.extend(reserved.member, hand.fixture.now);
    assert.equal(until, expected === null ? null : expected * 1_000);
    // Its lease has ended for good, even if a message of the same bytes is reserved later.
    if (until === null) hand.reserved.splice(which, 1);
  }

  async #twice(hand: Hand): Promise<void> {
    if (hand.last === undefined) return;
    const subscription = await hand.fixture.subscription();
    assert.equal(await settleOne(subscription, hand.last, { kind: "ack" }), "expired");
    assert.equal(await subscription.extend!(hand.last), null);
  }

  async #foreign(verb: "pop" | "ack" | "release", which: number): Promise<void> {
    const { model } = this;
    const third = this.#third;
    if (verb === "pop") {
      // A real one would wait for a message.
      if (third instanceof PeerWorker && model.idleAt(third.now())) return;
      const taken = await third.pop();
      const now = taken?.now ?? third.now();
      this.#requeueDue(now);
      return model.reserveForeign(now, taken?.member ?? null);
    }
    if (verb === "ack") {
      const member = await third.ack(which);
      if (member !== null && model.ack(member, "first")) {
        this.#ended.add(identityOf(bodyOf(member)));
      }
      return;
    }
    const released = await third.release(which);
    if (released === null) return;
    const { member, payload, now } = released;
    model.releaseForeign(member, payload, now);
  }
}

/** A member without the token before it. */
function bodyOf(member: string): string {
  return member.startsWith("{") ? member : member.slice(33);
}

function settlementOf(
  fixture: Fixture,
  { delivery }: ReservedDelivery,
  { how, delayMs }: Choice,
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
