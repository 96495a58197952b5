/**
 * Plays the trial of the outbox's path, and audits it.
 *
 * Each _round_ commits a burst of bookings, causes one fault while they are on their way, and waits
 * until they have all ended. The application's own table, `bookings`, says which transactions have
 * committed. The ledger counts those messages as confirmed.
 *
 * @module
 */

import { fileURLToPath } from "node:url";
import { systemClock } from "@bq/core/codec";
import { Outbox } from "@bq/core/outbox";
import { pgExecutor } from "@bq/core/sql";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { audit, describeFindings, type Finding } from "../audit.ts";
import { Ledger, saveEntries } from "../ledger.ts";
import { persist } from "../long_run/documents.ts";
import { bookingOf, traceIdOf, type WorkerPlan } from "../plan.ts";
import { bodiesOn, SET_UP_BY_NAME } from "../setups.ts";
import { transportOf } from "../transports.ts";
import { OUTBOX_FAULTS, type SetUpName } from "../trial.ts";
import { Workers, type WorkersOptions } from "../workers.ts";
import { Booked, createService, encryption, isRolledBack, type Service } from "./service.ts";

const PROGRAM = fileURLToPath(new URL("../programs/outbox_path_worker.ts", import.meta.url));
const OUTPUT_FOLDER = fileURLToPath(new URL("../../../.out/ledger", import.meta.url));

const BURST_SIZE = 70;
const COMMIT_INTERVAL_MS = 30;
/** A fault comes once this many bookings of its burst have been published. */
const PUBLISHED_BEFORE_FAULT = 20;
/** The serial of the message that always fails. It is in the second round. */
const CULPRIT = BURST_SIZE + 10;

export interface Servers {
  readonly broker: RunningBroker;
  readonly postgres: RunningBroker;
}

/** Returns one line for each check that has failed. Both servers must be empty and not shared. */
export async function playOutboxPath(
  setUp: SetUpName,
  servers: Servers,
  options: WorkersOptions,
): Promise<string[]> {
  const { url } = servers.broker;
  const plan: Plan = {
    trial: { setUp, feature: "the plugins together", event: OUTBOX_FAULTS, handlers: 10 },
    url,
    directUrl: url,
    storeUrl: servers.postgres.url,
    queue: "bookings",
    goFile: `${OUTPUT_FOLDER}/outbox-path.go`,
    gateAt: 0,
    culprit: CULPRIT,
  };
  await SET_UP_BY_NAME[setUp].create?.(plan);
  const service = createService(await transportOf(plan), plan, { onEvent(): void {} });
  service.bq.use(encryption());
  return await new OutboxPath(plan, servers, service, options).play().finally(service.close);
}

type Plan = Omit<WorkerPlan, "commands">;

class OutboxPath {
  readonly #ledger: Ledger = new Ledger();
  readonly #plan: Plan;
  readonly #servers: Servers;
  readonly #service: Service;
  readonly #workers: Workers;
  readonly #relays: Workers;

  constructor(plan: Plan, servers: Servers, service: Service, options: WorkersOptions) {
    this.#plan = plan;
    this.#servers = servers;
    this.#service = service;
    const relayPlan = { ...plan, isRelay: true };
    this.#workers = new Workers(plan, this.#ledger, PROGRAM, options);
    this.#relays = new Workers(relayPlan, this.#ledger, PROGRAM, options);
  }

  async play(): Promise<string[]> {
    let hasPassed = false;
    try {
      await this.#playRounds();
      const findings = describeFindings(await this.#audit());
      hasPassed = findings.length === 0;
      return findings;
    } finally {
      await Promise.all([this.#workers.killAll(), this.#relays.killAll()]);
      if (!hasPassed) saveEntries(this.#ledger, `${OUTPUT_FOLDER}/outbox-path-${Date.now()}.jsonl`);
    }
  }

  async #playRounds(): Promise<void> {
    const { outboxStore, handledIds, pool } = this.#service;
    const { broker, postgres } = this.#servers;
    const [workers, relays] = [this.#workers, this.#relays];
    await outboxStore.migrate();
    await handledIds.migrate();
    await pool.query("CREATE TABLE bookings (n int PRIMARY KEY)");
    await Promise.all([workers.start(), workers.start()]);

    // This relay starts late, so that it dies with several rows sent. Its successor sends them again.
    await this.#playRound(() => relays.start("die after a send"));
    await this.#playRound(() => workers.kill(workers.numbers[0]!));
    await this.#playRound(() => relays.kill(relays.numbers[0]!));
    await this.#playRound(async () => {
      await postgres.kill();
      // PostgreSQL refuses to start until the killed server's child processes have exited.
      await persist("PostgreSQL has restarted", () => postgres.restart());
    });
    await this.#playRound(() => workers.kill(workers.numbers[0]!));
    await this.#playRound(() => broker.restart());
    await Promise.all([workers.stopAll(), relays.stopAll()]);
  }

  async #playRound(causeFault: () => Promise<void>): Promise<void> {
    const ledger = this.#ledger;
    await this.#commitBookings(PUBLISHED_BEFORE_FAULT);
    await Promise.all([causeFault(), this.#commitBookings(BURST_SIZE - PUBLISHED_BEFORE_FAULT)]);
    await ledger.until("every committed booking has ended", () => ledger.unfinished.length === 0);
    await persist("the outbox and the queue are empty", async () => await this.#countLeft() === 0);
  }

  /** Commits one booking at a time, so that each key's rows are in the order of their serials. */
  async #commitBookings(count: number): Promise<void> {
    for (let index = 0; index < count; index++) {
      const n = this.#ledger.published++;
      const id = `booking-${n}`;
      // A worker may report the message before the commit returns.
      this.#ledger.confirmed.set(id, n);
      if (!await this.#commit(n, id)) this.#ledger.confirmed.delete(id);
      await systemClock.sleep(COMMIT_INTERVAL_MS);
    }
  }

  /** Runs a booking's transaction, and returns true if it has committed. */
  async #commit(n: number, messageId: string): Promise<boolean> {
    const { bq, outboxStore, pool } = this.#service;
    const booking = bookingOf(n, this.#plan.trial);
    const options = { messageId, key: booking.tenant, traceId: traceIdOf(n) };
    await persist("the database is up", () => pool.query("SELECT 1"));
    try {
      await pgExecutor(pool).transaction(async (transaction) => {
        await transaction.execute("INSERT INTO bookings VALUES (?)", [n]);
        await new Outbox(bq, outboxStore).publish(transaction, Booked, booking, options);
        if (isRolledBack(n)) throw new Error("the booking is refused");
      });
      return true;
    } catch {
      // A commit whose connection broke may have succeeded. The lock waits for its outcome.
      await persist("the database is back", () => pool.query("BEGIN; LOCK TABLE bookings; COMMIT"));
      const lookUp = () => pool.query("SELECT n FROM bookings WHERE n = $1", [n]);
      return (await persist("the booking is looked up", lookUp)).rows.length > 0;
    }
  }

  /** Counts the outbox's rows, and the queue's messages. */
  async #countLeft(): Promise<number> {
    const { bq, pool } = this.#service;
    const { rows } = await pool.query("SELECT id FROM babelqueue_outbox");
    const { ready, inFlight } = await bq.size(this.#plan.queue);
    return rows.length + ready + inFlight;
  }

  async #audit(): Promise<Finding[]> {
    const [plan, ledger] = [this.#plan, this.#ledger];
    const { bq, pool } = this.#service;
    const setUp = SET_UP_BY_NAME[plan.trial.setUp];
    const records = await (setUp.records?.(plan, bq) ?? bodiesOn(bq, `${plan.queue}.dlq`));
    const { rows } = await pool.query("SELECT n FROM bookings");
    const committed = new Set<number>(rows.map(({ n }: { n: number }) => n));
    const begun = ledger.of("begun").map(({ n }) => n);
    const done = ledger.of("done").map(({ n }) => n);
    const ended = new Set([...done, ...records.map((record) => JSON.parse(record).data.n)]);
    const delivered = ledger.of("delivered").map(({ text }) => JSON.parse(text.split("\n")[0]!));
    const deliveredAnew = delivered.filter(({ attempts }) => attempts === 0).map(({ data }) =>
      data.n
    );
    const sentTwice = ledger.of("kills").map(({ n }) => n);
    const countIn = (serials: number[], n: number): number => serials.filter((m) => m === n).length;
    const left = await this.#countLeft();
    const checks = {
      "committed, but did not end": [...committed.difference(ended)],
      "ran, but was not committed": [...new Set(begun).difference(committed)],
      "sent by the dying relay, but not again": sentTwice.filter((n) =>
        countIn(deliveredAnew, n) < 2
      ),
      "sent twice, and handled twice": sentTwice.filter((n) => countIn(done, n) > 1),
      "left over": Array.from({ length: left }, () => "?"),
      "faults that did not happen": sentTwice.length === 0
        ? ["the relay's death after a send"]
        : [],
    };
    console.log(
      `summary: ${committed.size} committed, ${new Set(done).size} handled, ` +
        `${records.length} dead-lettered, ${delivered.length} deliveries, ` +
        `${done.length - new Set(done).size} handled again, ${ledger.deaths.length} kills`,
    );
    return [
      ...audit({ plan, setUp, ledger, records, left }),
      ...Object.entries(checks).map(([check, found]) => ({ check, found }))
        .filter(({ found }) => found.length > 0),
    ];
  }
}
