/**
 * A service with nested jobs, for the tests of the operator's tools. A _parent_ job waits for other
 * jobs, its _parts_. Here the worker gives each book two chapters, and each chapter two pages. A
 * job's `name` shows its place: `b.0.1` is the second page of the first chapter of the book `b`.
 *
 * @module
 */

import { NonRetriableError } from "@bq/core";
import { planRetryJobs, search } from "@bq/core/operations";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, withJobs } from "../jobs/fixture.ts";

export const BOOK = "urn:babel:books:book";
export const CHAPTER = "urn:babel:books:chapter";
export const PAGE = "urn:babel:books:page";

export class Books {
  /** The pages that fail. */
  readonly brokenPages: Set<string> = new Set();
  /** The name of each job whose handler has succeeded, in order. */
  readonly succeeded: string[] = [];
  /** The name of each job that has created its parts, in order. */
  readonly split: string[] = [];
  readonly fixture: Fixture;

  constructor(fixture: Fixture) {
    this.fixture = fixture;
    const succeed = ({ name }: Record<string, unknown>): void =>
      void this.succeeded.push(`${name}`);
    const twoParts = (message: string, queue: string) => ({ name }: Record<string, unknown>) => {
      this.split.push(`${name}`);
      return [0, 1].map((n) => ({ message, queue, data: { name: `${name}.${n}` } }));
    };
    fixture.jobs
      .handle(BOOK, succeed, { after: twoParts(CHAPTER, "default") })
      .handle(CHAPTER, succeed, { after: twoParts(PAGE, "pages") })
      .handle(PAGE, (data) => {
        if (this.brokenPages.has(`${data.name}`)) throw new NonRetriableError("smudged");
        succeed(data);
      });
  }

  /** Runs a worker until the jobs on these queues have got as far as they can. */
  async work(queues: string[] = ["default", "pages"]): Promise<void> {
    const { bq, clock } = this.fixture;
    const running = bq.run({ queues });
    await clock.advance(10_000);
    await Promise.all([bq.stop(), running, clock.advance(100)]);
  }

  /** Runs the book `b` until it fails with its page `b.0.1`. Then repairs that page. */
  async failBook(): Promise<void> {
    this.brokenPages.add("b.0.1");
    await this.fixture.jobs.publish(BOOK, { name: "b" }, { messageId: "b" });
    await this.work();
    this.brokenPages.clear();
    this.succeeded.length = 0;
    this.split.length = 0;
  }

  /** Returns the id of the job with this name. */
  async idOf(name: string): Promise<string> {
    const [bookId, ...indexes] = name.split(".");
    let id = bookId!;
    for (const index of indexes) id = (await this.fixture.jobs.parts(id))[Number(index)]!.id;
    return id;
  }

  async stateOf(name: string): Promise<string | undefined> {
    return (await this.fixture.jobs.status(await this.idOf(name)))?.state;
  }

  planRetry(options: Parameters<typeof planRetryJobs>[1]): ReturnType<typeof planRetryJobs> {
    return planRetryJobs(this.fixture.bq, options);
  }

  /** Returns the names of the dead letters on both queues. */
  async deadLetters(): Promise<unknown[]> {
    const { bq } = this.fixture;
    const letters = [
      ...await Array.fromAsync(search(bq, "default.dlq")),
      ...await Array.fromAsync(search(bq, "pages.dlq")),
    ];
    return letters.map(({ data }) => data?.name);
  }
}

export function bookTest(
  title: string,
  body: (books: Books, fixture: Fixture) => Promise<void>,
): void {
  test(title, () => withJobs({}, (fixture) => body(new Books(fixture), fixture)));
}
