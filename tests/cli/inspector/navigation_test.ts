/**
 * Tests that every way back leads to the list that the user came from
 * (`cli/inspector/navigation.ts`), and that no form stays in the browser's history (`answers.ts`).
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { eventually } from "../../fixtures/harness.ts";
import { type Answer, DEAD_LETTER_QUEUE, linksTo, linkTo, test, URN, Visit } from "./site.ts";

const FILTERED = `${DEAD_LETTER_QUEUE}&where=data.shop%3A7`;
const STEP = /^\/(message|edit|plan|job|retry|cancel|pause|resume|unschedule)\?|^\/jobs\?id=/;

const unescaped = (text: string): string => text.replaceAll("&amp;", "&").replaceAll("&quot;", '"');

function linksOf(text: string): { label: string; href: string }[] {
  return [...text.matchAll(/<a [^>]*?href="([^"]*)"[^>]*>(.*?)<\/a>/gs)].map(([, href, label]) => ({
    label: label!.replace(/<[^>]*>/g, "").trim(),
    href: unescaped(href!),
  }));
}

function hrefOf(label: string, { text }: Answer): string {
  return linksOf(text).find((link) => link.label === label)?.href ?? assert.fail(`no '${label}'`);
}

/** Returns a request for each button of each POST form, with the first checkbox ticked. */
function submissionsOf({ text }: Answer): { url: string; fields: Record<string, string> }[] {
  const forms = text.matchAll(/<form [^>]*?method="post"\s+action="([^"]*)"(.*?)<\/form>/gs);
  const valuesOf = (markup: string): Record<string, string> =>
    Object.fromEntries(
      [...markup.matchAll(/name="(\w+)"\s+value="([^"]*)"/g)].map(([, name, value]) => [
        name,
        unescaped(value!),
      ]),
    );
  const ticked = valuesOf(/<input type="checkbox"[^>]*>/.exec(text)?.[0] ?? "");
  return [...forms].flatMap(([, url, form]) =>
    [...form!.matchAll(/<button[^>]*>/g)].map(([button]) => ({
      url: unescaped(url!),
      fields: {
        ...url!.includes("picked") && ticked,
        ...form!.includes("<textarea") && { text: '{"n":1}' },
        ...valuesOf(form!.replace(/<button[^>]*>/g, "")),
        ...valuesOf(button),
      },
    }))
  );
}

/**
 * Takes every kind of step that starts at a list, and asserts that each breadcrumb, "Back" and
 * "Cancel" leads to `expected`, or to an earlier step whose own links do. Plans are applied last.
 *
 * @returns The routes that were visited.
 */
async function crawl(visit: Visit, start: string, expected: string): Promise<string[]> {
  const pages = [await visit.get(start)];
  const [taken, routes] = [new Set<string>(), new Set<string>()];
  const plans: Answer[] = [];
  // Requests that differ only in the message or plan that they name are of one kind.
  const isNew = (page: Answer, url: string, fields: object = {}): boolean => {
    const kind = [page.path.split("?")[0], url, JSON.stringify(fields)].join()
      .replace(/\b(ref|id|from)(=|":")[^&",]*/g, "$1");
    return STEP.test(url) && !taken.has(kind) && Boolean(taken.add(kind));
  };
  const check = async (page: Answer): Promise<void> => {
    routes.add(page.path.split("?")[0]!);
    const crumbs = linksOf(/<nav class="crumbs".*?<\/nav>/s.exec(page.text)?.[0] ?? "");
    const buttons = linksOf(page.text).filter(({ label }) => /^(Back|Cancel$|Keep it)/.test(label));
    const ways = [...crumbs.slice(1), ...buttons];
    assert.notDeepEqual(ways, [], `${page.path} has no way back`);
    for (const { label, href } of ways) {
      const list = STEP.test(href) ? new URLSearchParams(href.split("?")[1]).get("from") : href;
      assert.equal(list, expected, `'${label}' on ${page.path}`);
    }
    assert.equal((await visit.get(expected)).status, 200);
  };
  for (const page of pages) {
    if (page !== pages[0]) await check(page);
    if (linksTo("apply", page).length > 0) plans.push(page);
    for (const { href } of linksOf(page.text)) {
      if (isNew(page, href)) pages.push(await visit.get(href));
    }
    for (const { url, fields } of submissionsOf(page)) {
      const onlyPlans = /^\/(plan|retry)\?/.test(url);
      if (onlyPlans && isNew(page, url, fields)) pages.push(await visit.post(url, fields));
    }
  }
  if (plans.length > 0) {
    const running = await visit.post(linkTo("apply", plans.at(-1)!));
    await check(
      await eventually(async () => {
        const report = await visit.get(running.path);
        assert.match(report.text, /Back to the/);
        return report;
      }),
    );
  }
  return [...routes].sort();
}

test("from page 2 of a filtered list, every 'Back' and 'Cancel' returns to its results", async () => {
  const visit = new Visit();
  await visit.fail(120);
  const secondPage = hrefOf("Next page", await visit.get(`${FILTERED}&newest=true`));
  assert.match(secondPage, /where=data.shop%3A7&newest=true&after=.+#results$/);
  assert.deepEqual(await crawl(visit, secondPage, secondPage), ["/edit", "/job", "/message"]);
});

test("a job's page and its retry return to the filtered list of jobs", async () => {
  const visit = new Visit({}, memory(), { companion: true });
  const mail = "urn:shop:mail:send";
  const jobs = new Jobs(visit.bq).handle(mail, () => Promise.reject(new Error("no server")));
  await jobs.publish(mail, {}, { messageId: "mail-1" });
  await eventually(async () => {
    await visit.bq.consume({ waitMs: 0 });
    assert.equal((await jobs.status("mail-1"))?.state, "failed");
  });
  const list = `/jobs?state=failed&urn=${encodeURIComponent(mail)}`;
  assert.deepEqual(await crawl(visit, list, list), ["/edit", "/job", "/jobs", "/message"]);
});

for (
  const [start, expected] of [
    ["/", "/#schedules"],
    ["/messages?queue=orders&timers=true", "/messages?queue=orders&timers=true#results"],
  ] as const
) {
  test(`a schedule's 'Run' and 'Remove' return to ${expected}`, async () => {
    const visit = new Visit({}, memory(), { companion: true });
    await visit.bq.schedule("nightly", { everyMs: 86_400_000 }, URN, {});
    assert.ok((await crawl(visit, start, expected)).includes("/job"));
    const removal = await visit.get(linkTo("unschedule", await visit.get(start)));
    const removed = await visit.post(linkTo("unschedule", removal));
    assert.equal(linksOf(removed.text).find(({ label }) => /^Back/.test(label))?.href, expected);
  });
}

test("pausing from one queue's workers returns to that queue's workers", async () => {
  const visit = new Visit({}, memory(), { companion: true });
  const list = "/workers?queue=orders&span=day";
  assert.deepEqual(await crawl(visit, list, list), ["/pause"]);
  const pause = await visit.get(linkTo("pause", await visit.get(list)));
  assert.equal((await visit.post(linkTo("pause", pause), { reason: "" })).path, list);
});

test("tabs and the overview's counts lead to the results", async () => {
  const visit = new Visit();
  await visit.fail(1);
  assert.equal(linkTo("causes", await visit.get("/")), "/causes?queue=orders#results");
  const page = await visit.get(DEAD_LETTER_QUEUE);
  for (const tab of ["Messages", "Causes", "Dead letters"]) {
    assert.match(hrefOf(tab, page), /#results$/);
  }
});

test("only the address of one of the inspector's own lists is accepted", async () => {
  const visit = new Visit({ basePath: "/admin" });
  const cancelFrom = async (from: string): Promise<string> =>
    hrefOf("Cancel", await visit.get(`/admin/edit?${new URLSearchParams({ queue: "q", from })}`));
  assert.equal(await cancelFrom("/admin/workers?queue=q"), "/admin/workers?queue=q");
  assert.equal(await cancelFrom('/admin/jobs?urn="><b>#"'), "/admin/jobs?urn=%22%3E%3Cb%3E");
  const fallback = await cancelFrom("");
  for (
    const from of [
      "https://example.com/admin/",
      "//example.com/admin/",
      "/admin//example.com",
      "/admin/\\example.com",
      "/admin/../logout",
      "/admin/export?queue=q",
      "/administration/",
      "/workers",
      "javascript:alert(1)",
    ]
  ) assert.equal(await cancelFrom(from), fallback, from);
});

test("a browser is redirected to the page that answers its form, with the same status", async () => {
  const visit = new Visit();
  await visit.fail(1);
  const editor = await visit.get(linkTo("edit", await visit.get(FILTERED)));
  const rejected = await visit.get(linkTo("plan", editor), {
    method: "POST",
    headers: { origin: "http://localhost", accept: "text/html" },
    body: new URLSearchParams({ action: "edit", text: "{ broken" }),
  });
  assert.match(rejected.path, /^\/answer\?/);
  assert.equal(rejected.status, 400);
  assert.match(rejected.text, /{ broken<\/textarea>/);
  assert.equal(hrefOf("Cancel", rejected), `${FILTERED}#results`);

  const expired = await visit.get(rejected.path.replace("id=", "id=old"));
  assert.equal(expired.status, 410);
  assert.equal(hrefOf("Back to the dead letters", expired), `${FILTERED}#results`);
});
