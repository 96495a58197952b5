/**
 * Tests how `bq jobs` (`cli/commands/jobs.ts`) and the inspector's job page
 * (`cli/inspector/views/job_status.ts`) treat nested _parts_. A part is a job that another job, its
 * _parent_, waits for. Here a book waits for a chapter, which waits for a page.
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { cancelJob } from "@bq/core/operations";
import assert from "node:assert/strict";
import { eventually } from "../fixtures/harness.ts";
import { assertExitCode } from "./command.ts";
import { Crew } from "./crew.ts";
import { linksTo, test, visibleText, Visit } from "./inspector/site.ts";

const BOOK = "urn:shop:books:book";
const CHAPTER = "urn:shop:books:chapter";
const PAGE = "urn:shop:books:page";

interface Book {
  readonly crew: Crew;
  readonly chapterId: string;
  readonly pageId: string;
}

/** Runs the job `book` until it has this state. The page ends, or waits without a worker. */
function bookTest(
  title: string,
  state: "waiting" | "failed" | "done",
  run: (book: Book) => Promise<void>,
) {
  test(title, async () => {
    const crew = new Crew();
    try {
      const bq = crew.client("web-1", { maxAttempts: 1 });
      const page = { message: PAGE, data: {}, queue: state === "waiting" ? "pages" : "orders" };
      const jobs = new Jobs(bq).handle(BOOK, () => {})
        .handle(CHAPTER, () => {}, { after: () => [page] })
        .handle(PAGE, () => state === "done" ? undefined : Promise.reject(new Error("smudged")));
      await jobs.publish(BOOK, {}, { messageId: "book", after: [{ message: CHAPTER, data: {} }] });
      void bq.run();
      const chapterId = (await jobs.parts("book"))[0]!.id;
      await eventually(async () =>
        (await jobs.parts(chapterId)).length > 0 && (await jobs.status("book"))?.state === state
      );
      await run({ crew, chapterId, pageId: (await jobs.parts(chapterId))[0]!.id });
    } finally {
      await crew.close();
    }
  });
}

for (
  const { state, chapterRow } of [
    {
      state: "waiting",
      chapterRow: /Parts that are unfinished\n.*\n.*:chapter +waiting +0 of 1 parts finished/,
    },
    { state: "failed", chapterRow: /Failed parts\n.* PARTS .*\n.*:chapter +1 / },
  ] as const
) {
  bookTest(`jobs show leads from a ${state} book to its page, and back`, state, async (book) => {
    const { crew, chapterId, pageId } = book;
    const show = async (id: string) => assertExitCode(await crew.bq(`jobs show ${id}`));

    const { stdout, stderr } = await show("book");
    assert.match(stdout, chapterRow);
    const errors = state === "failed" ? "the errors of " : "";
    assert.match(stderr, RegExp(`To see ${errors}a part's own parts: bq jobs show ${chapterId}`));
    assert.match(
      (await show(chapterId)).stdout,
      RegExp(`Part of +book\n.*${pageId} +${PAGE}`, "s"),
    );
    assert.match((await show(pageId)).stdout, RegExp(`Part of +${chapterId}`));
  });

  bookTest(`the inspector links a ${state} book to its page, and back`, state, async (book) => {
    const { crew, chapterId, pageId } = book;
    const visit = new Visit({}, memory(), { companion: crew.companion("inspector") });
    let page = await visit.get("/jobs?id=book");
    assert.match(visibleText(page), /:chapter .* of 1 parts finished/);

    for (const id of [chapterId, pageId, chapterId, "book"]) {
      const link = linksTo("jobs", page).find((link) => link.endsWith(`id=${id}`));
      page = await visit.get(link ?? assert.fail(`no link to '${id}' in: ${visibleText(page)}`));
      assert.match(visibleText(page), RegExp(`Job ${id} `));
    }
  });
}

bookTest(
  "a cancel is refused if a nested part is outside 'queues'",
  "waiting",
  async ({ crew }) => {
    await assert.rejects(
      cancelJob(crew.client(), "book", { queues: ["orders"] }),
      /outside the allowed queues/,
    );
  },
);

bookTest("a failed page suggests retrying its book", "failed", async ({ crew, pageId }) => {
  assert.match((await crew.bq(`jobs show ${pageId}`)).stderr, /part of: bq jobs retry book$/m);
  const pageText = async (write: boolean): Promise<string> => {
    const visit = new Visit({ write }, memory(), { companion: crew.companion("inspector") });
    return visibleText(await visit.get(`/jobs?id=${pageId}`));
  };
  assert.match(await pageText(false), /bq jobs retry book /);
  assert.match(await pageText(true), /Retry the whole job Retry only this part/);
});

bookTest("a cancel plan mentions nested parts", "waiting", async ({ crew }) => {
  const { stdout } = await crew.bq("jobs cancel book --dry-run");
  assert.match(stdout, /1 unfinished part, including any nested parts/);
});

bookTest("the parts of a done book are not called unfinished", "done", async ({ crew }) => {
  assert.match((await crew.bq("jobs show book")).stdout, /^Parts that are finished with nested/m);
  const visit = new Visit({}, memory(), { companion: crew.companion("inspector") });
  assert.match(visibleText(await visit.get("/jobs?id=book")), /1 finished with nested parts/);
});

bookTest("bq workers says that a timer without a worker is due", "waiting", async ({ crew }) => {
  await crew.timer(1, 1, "unserved");
  await eventually(async () =>
    /^unserved .*oldest timer is already due/m.test((await crew.bq("workers unserved")).stdout)
  );
});
