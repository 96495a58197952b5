/**
 * The page of a change in its three steps: plan, progress and report.
 *
 * @module
 */

import type { FoundMessage, Plan, Progress, Report } from "@bq/core/operations";
import { html } from "hono/html";
import { JOB_STATES } from "../../text/job_words.ts";
import { whySkipped } from "../../text/skip_words.ts";
import { targetStatus } from "../../text/words.ts";
import { isRetryAdvice } from "../job_selection.ts";
import { actionOf, type RetryScope, type TrackedPlan, TRIAL_SIZE } from "../plans.ts";
import type { Site } from "../site.ts";
import type { Fate } from "../trial.ts";
import { storedFailure } from "./failure.ts";
import { count, counted, errorText, type Html, shown } from "./format.ts";
import { retryOffer, retryOrigin } from "./job_retry.ts";
import { emptyState, facts, layout, placeText, warningList } from "./layout.ts";
import { messageRow, messageTable } from "./queue.ts";

const WORDS = {
  redrive: { verb: "Redrive", past: "redriven" },
  drop: { verb: "Drop", past: "dropped" },
  edit: { verb: "Edit and send", past: "edited and sent" },
  import: { verb: "Import", past: "imported" },
  now: { verb: "Send", past: "sent" },
  retry: { verb: "Retry", past: "retried" },
} as const;

const FATES: Readonly<Record<Fate["state"], string>> = {
  dead: "dead-lettered again",
  notSent: "not sent",
  waiting: "still waiting",
  running: "running",
  gone: "gone from the queue",
  unknown: "not seen",
};

/** The reasons for which a retry skips a dead letter that is not the last failure of a failed job. */
const NO_FAILED_JOB: readonly string[] = ["noRecord", "older", ...JOB_STATES];

function nounOf({ timers }: Plan): string {
  return timers ? "timer" : "dead letter";
}

function backText({ plan, retryOf }: TrackedPlan): string {
  if (retryOf === undefined) return `Back to the ${nounOf(plan)}s`;
  return retryOf.id === undefined ? "Back to the failed jobs" : "Back to the job";
}

/** The page of a plan as it stands. */
export function planPage(site: Site, tracked: TrackedPlan, fates: readonly Fate[]): Html {
  const { plan, progress, report, queue, retryOf } = tracked;
  const origin = retryOf && retryOrigin(site, retryOf);
  const back = origin !== undefined
    ? origin.href
    : plan.timers
    ? site.link("messages", { queue, timers: true })
    : site.link("causes", { queue });
  const noun = retryOf === undefined ? nounOf(plan) : "job";
  const title = `${WORDS[actionOf(tracked)].verb} ${counted(plan.count, noun)}`;
  const step = report ? 2 : progress ? 1 : 0;
  const steps = ["Plan", "Progress", "Report"].map((name, index) =>
    html`<li aria-current="${index === step ? "step" : "false"}">${name}</li>`
  );
  const body = report
    ? html`${reported(site, tracked, report, back)}${
      fates.length > 0 && fateList(site, tracked, fates)
    }`
    : progress
    ? running(site, tracked, progress)
    : planned(site, tracked, title, back);
  const content = html`
    <div class="heading">
      <h1>${title}</h1>
      <ol class="steps">${steps}</ol>
    </div>${body}
  `;
  const live = step === 1 ? { live: { everyMs: 500, whole: true } } : {};
  return layout(site, { title, parents: [[origin?.name ?? plan.queue, back]], ...live }, content);
}

function tally(counts: Readonly<Record<string, number>>): Html | undefined {
  const lines = Object.entries(counts).slice(0, 50)
    .map(([name, value]) =>
      html`<p>${shown(name, 500)} <span class="chip">${count(value)}</span></p>`
    );
  return lines.length === 0 ? undefined : html`${lines}`;
}

/** A form that plans the same again, with some more controls. `except` names the field that those replace. */
function variant(site: Site, { request, retryOf }: TrackedPlan, controls: Html, except = ""): Html {
  const fields = request.form.filter(([name]) => name !== except)
    .map(([name, value]) => html`<input type="hidden" name="${name}" value="${value}">`);
  return html`<form class="actions" method="post" action="${
    site.link(retryOf ? "retry" : "plan", request.query)
  }">${fields}${controls}</form>`;
}

/** The other plans that a move offers: a trial, and another target. */
function variants(site: Site, tracked: TrackedPlan): Html | undefined {
  const { plan, isTrial } = tracked;
  if (plan.action === "drop" || (plan.timers && plan.count <= TRIAL_SIZE)) return undefined;
  const trial =
    html`<button class="button" name="trial" value="true">Try ${TRIAL_SIZE} first</button>`;
  if (tracked.retryOf !== undefined) {
    if (tracked.retryOf.id !== undefined || isTrial || plan.count <= TRIAL_SIZE) return undefined;
    return html`<div class="foot actions">${variant(site, tracked, trial)}</div>`;
  }
  const staysTrial = html`<input type="hidden" name="trial" value="${`${isTrial}`}">`;
  const everyGroup =
    html`${staysTrial}<button class="button" name="everyGroup" value="true">Plan for every group</button>`;
  const target = html`
    ${staysTrial}
    <input name="to" aria-label="Another target" placeholder="Name of another queue" required
      autocomplete="off" spellcheck="false">
    <button class="button">Plan with this target</button>
  `;
  return html`
    <div class="foot actions">
      ${plan.count > TRIAL_SIZE && variant(site, tracked, trial)}
      ${!plan.timers && variant(site, tracked, target, "to")}
      ${!plan.timers && Object.keys(plan.groups).length > 0 && variant(site, tracked, everyGroup)}
    </div>
  `;
}

function consumersOf({ consumers }: Plan): Html | undefined {
  const lines = Object.entries(consumers).slice(0, 50).map(([name, value]) =>
    html`<p>${shown(name, 500)} <span class="chip">${
      value === null ? "unknown" : count(value)
    }</span></p>`
  );
  return lines.length === 0 ? undefined : html`${lines}`;
}

function statusesOf(plan: Plan): Html | undefined {
  const lines = Object.keys(plan.consumers).slice(0, 50).map((name) =>
    html`<p>${shown(name, 500)}: ${shown(targetStatus(plan, name), 500)}</p>`
  );
  return lines.length === 0 ? undefined : html`${lines}`;
}

function skippedOf({ plan, retryOf }: TrackedPlan): Html | undefined {
  if (retryOf === undefined) return tally(plan.skipped);
  const explained = Object.entries(plan.skipped)
    .map(([reason, letters]) => [whySkipped(reason, "retry"), letters]);
  return tally(Object.fromEntries(explained));
}

function scopeFact({ id, urn, queue, where }: RetryScope): [string, Html | string] {
  if (id !== undefined) return ["Job", html`<code>${shown(id)}</code>`];
  if (urn !== undefined) return ["URN", html`<code>${shown(urn)}</code>`];
  const place = queue === undefined ? "" : ` on ${shown(queue)}`;
  return ["Jobs", `all that have failed${place}${where ? " and match the filter" : ""}`];
}

/** A retry reads several dead-letter queues, and the link to a message must name the right one. */
function workQueueOf(
  site: Site,
  { plan, queue, retryOf }: TrackedPlan,
  message: FoundMessage,
): string {
  if (retryOf === undefined) return queue;
  const holdsIt = (queue: string): boolean => site.nameOf({ queue, dead: true }) === message.queue;
  return [message.deadLetter?.originalQueue || queue, ...Object.keys(plan.targets)].find(holdsIt) ??
    queue;
}

function planned(site: Site, tracked: TrackedPlan, title: string, back: string): Html {
  const { id, plan, queue, where, change, picked, retryOf } = tracked;
  const schedule = plan.timers && tracked.request.query["schedule"];
  const filter = where === ""
    ? `none: all ${nounOf(plan)}s`
    : html`<code>${shown(where, 1_000)}</code>`;
  const warnings = warningList(site, plan.warnings);
  const place = { queue, dead: !plan.timers, timers: plan.timers ?? false };
  const summary = facts([
    ["On", placeText(site, plan.location)],
    ["From", shown(plan.queue)],
    retryOf !== undefined
      ? scopeFact(retryOf)
      : schedule
      ? ["Schedule", shown(schedule)]
      : picked > 0
      ? ["Selected", count(picked)]
      : ["Filter", filter],
    ["Filter", retryOf?.where && filter],
    ["Trial", tracked.isTrial ? `only the first ${TRIAL_SIZE}` : undefined],
    ["Examined", count(plan.examined)],
    ["To", tally(plan.targets)],
    ["Only for", tally(plan.groups)],
    ["Status", statusesOf(plan)],
    ["Consumers", consumersOf(plan)],
    ["Skipped", skippedOf(tracked)],
    [
      "Change",
      change === "" ? undefined : html`<pre>${shown(change.replaceAll("\r\n", "\n"), 2_000)}</pre>`,
    ],
  ]);
  if (plan.count === 0) {
    const link = html`<a class="button" href="${back}">${backText(tracked)}</a>`;
    const none = emptyState("inbox", "Nothing to do", "This plan affects no messages.", link);
    return html`${warnings}${none}<section class="card">${summary}${
      plan.skipped["noTarget"] && variants(site, tracked)
    }</section>`;
  }
  const drops = plan.action === "drop";
  const file = site.link("export", { ...place, where });
  const save = site.receiveWarningFor(place) === undefined &&
    html`<a href="${file}" download>Export them first</a>`;
  const warning = html`
    <p class="notice bad"><span>Dropped messages cannot be restored.</span>${save}</p>
  `;
  const sample = plan.sample.length < plan.count ? "Sample" : "Affected messages";
  const rate = html`
    <label
      class="rate">At most <input name="rate" type="number" min="1" placeholder="any"> per second</label>
  `;
  const retry = retryOffer(site, tracked);
  // The offer replaces the plan's own advice, which is written for the command line.
  const notes = retry ? plan.notes.filter((note) => !isRetryAdvice(note)) : plan.notes;
  const applyStyle = drops ? "danger" : retry?.mainButton ? "" : "primary";
  const cancel = html`<a class="button" href="${back}">Cancel</a>`;
  return html`
    ${drops && warning}
    ${retry?.notice}
    ${warnings}
    ${notes.map((note) => html`<p class="notice">${shown(note, 1_000)}</p>`)}
    <section class="card">
      <div class="toolbar"><h2>Nothing has changed yet</h2></div>
      ${summary}
      ${retry?.mainButton && html`<div class="foot actions">${retry.mainButton}${cancel}</div>`}
      <form class="foot actions" method="post" action="${site.link("apply", { id })}">
        <button class="button ${applyStyle}">${title}</button>
        ${!retry?.mainButton && cancel}
        ${plan.count > 1 && rate}
      </form>
      ${variants(site, tracked)}
    </section>
    <section class="card">
      <div class="toolbar"><h2>${sample}</h2></div>
      ${messageTable(
        place,
        plan.sample.map((message) =>
          messageRow(site, { ...place, queue: workQueueOf(site, tracked, message) }, message)
        ),
      )}
    </section>
  `;
}

function running(site: Site, tracked: TrackedPlan, { done, total, failed }: Progress): Html {
  const { id, stop } = tracked;
  const text = `${count(done)} of ${count(total)} ${WORDS[actionOf(tracked)].past}`;
  return html`
    <section class="card empty">
      <div class="meter" id="meter" data-live>
        <h2>${text}${failed > 0 && `, ${count(failed)} failed`}</h2>
        <progress max="${total}" value="${done + failed}" aria-label="Progress"></progress>
      </div>
      <p>${stop.signal.aborted ? "Stopping…" : "It continues if you leave this page."}</p>
      <form method="post" action="${site.link("stop", { id })}">
        <button class="button risky">Stop</button>
      </form>
    </section>
  `;
}

function reported(
  site: Site,
  tracked: TrackedPlan,
  { done, total, failed, stopped, error }: Report,
  back: string,
): Html {
  const { plan, isTrial } = tracked;
  const whole = done === total && failed === 0 && error === undefined;
  const left = Object.values(plan.skipped).reduce((sum, some) => sum + some, 0);
  const leavesWork = tracked.retryOf === undefined
    ? left > 0
    : Object.keys(plan.skipped).some((reason) => !NO_FAILED_JOB.includes(reason));
  const title = whole && !leavesWork
    ? "Done"
    : error
    ? "Ended early"
    : stopped
    ? "Stopped"
    : "Partly done";
  const text = [
    `${count(done)} of ${count(total)} ${WORDS[actionOf(tracked)].past}.`,
    failed > 0 ? `${count(failed)} failed.` : "",
    left > 0 ? `The plan skipped ${count(left)} more.` : "",
    error ? errorText(error, 1_000) : "",
    whole ? "" : "Make a new plan for the rest.",
  ].join(" ");
  const link = html`<a class="button primary" href="${back}">${backText(tracked)}</a>`;
  const rest = isTrial &&
    variant(site, tracked, html`<button class="button">Plan the rest</button>`);
  const mark = whole && !leavesWork ? "check" : stopped && !error ? "stop" : "alert";
  return emptyState(mark, title, text, html`${link}${rest}`);
}

/** What has become of the messages of a trial. */
function fateList(site: Site, { id, queue }: TrackedPlan, fates: readonly Fate[]): Html {
  const sums = Object.entries(FATES).flatMap(([state, text]) => {
    const { length } = fates.filter((fate) => fate.state === state);
    return length === 0 ? [] : `${length} ${text}`;
  });
  const rows = fates.map(({ message, state, error }) => {
    const href = site.link("trace", { id: message.id.slice(0, 500), queue });
    const name = message.id && html`<a href="${href}"><code>${shown(message.id)}</code></a>`;
    return [FATES[state], html`${name} ${error && storedFailure(error)}`] as const;
  });
  const unknown = fates.some(({ state }) => state === "unknown") &&
    html`<p class="foot">Not every place could be searched from here. Open an id to search for it.</p>`;
  return html`
    <section class="card">
      <div class="toolbar">
        <h2>Now: ${sums.join(", ")}</h2>
        <a class="button" href="${site.link("job", { id })}">Check again</a>
      </div>
      ${facts(rows)}
      ${unknown}
    </section>
  `;
}
