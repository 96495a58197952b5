/**
 * Renders the inspector's page for a _plan_: an operation on dead letters or timers (delayed
 * messages) that the user previews before it runs. The same URL shows three steps in turn:
 *
 * 1. Plan: what would change, with buttons to apply the plan or to create a variant of it.
 * 2. Progress: a live progress bar and a Stop button.
 * 3. Report: the outcome. After a _trial_, which is a plan limited to the first few messages, the
 *    page also shows each message's _fate_, such as still waiting or dead-lettered again.
 *
 * A `TrackedPlan` is a plan with its request, progress and report. If its `retryOf` is set, the
 * plan retries failed jobs of `@bq/core/jobs` from their dead letters.
 *
 * @module
 */

import {
  type FoundMessage,
  hasCompanion,
  type Plan,
  type Progress,
  type Report,
} from "@bq/core/operations";
import { html } from "hono/html";
import { JOB_STATES } from "../../text/job_words.ts";
import { whySkipped } from "../../text/skip_words.ts";
import { targetStatus } from "../../text/words.ts";
import { HAS_FIELDS } from "../form.ts";
import { isRetryAdvice } from "../job_selection.ts";
import { backLink } from "../navigation.ts";
import {
  actionOf,
  CLEAR_TEXT_FIELD,
  needsClearTextConsent,
  type RetryScope,
  type TrackedPlan,
  TRIAL_SIZE,
} from "../plans.ts";
import type { Query, Site } from "../site.ts";
import type { Fate } from "../trial.ts";
import { storedFailure } from "./failure.ts";
import { countWithNoun, displayText, errorText, formatCount, type Html } from "./format.ts";
import { retriedJobsUrl, retryOffer, retryParents } from "./job_retry.ts";
import { emptyState, factList, formatLocation, layout, warningList } from "./layout.ts";
import { messageRow, messageTable } from "./queue.ts";

const ACTION_WORDS = {
  redrive: { verb: "Redrive", past: "redriven" },
  drop: { verb: "Drop", past: "dropped" },
  edit: { verb: "Edit and send", past: "edited and sent" },
  import: { verb: "Import", past: "imported" },
  now: { verb: "Send", past: "sent" },
  retry: { verb: "Retry", past: "retried" },
} as const;

const FATE_LABELS: Readonly<Record<Fate["state"], string>> = {
  dead: "dead-lettered again",
  notSent: "not sent",
  waiting: "still waiting",
  running: "running",
  retrying: "retrying",
  held: "running or retrying",
  gone: "gone from the queue",
  unknown: "unknown",
};

/**
 * Skip reasons that mean a retry had nothing to do for a dead letter: its job has no record
 * (`noRecord`), has a newer dead letter (`older`), or is now in the state that the reason names.
 */
const NOTHING_TO_RETRY_REASONS: readonly string[] = ["noRecord", "older", ...JOB_STATES];

function messageNoun({ timers }: Plan): string {
  return timers ? "timer" : "dead letter";
}

/** Names what the plan counts. */
function plannedNoun({ plan, retryOf }: TrackedPlan): string {
  return retryOf === undefined ? messageNoun(plan) : "job";
}

/** A plan that runs a schedule looks like any other timer plan, so this reads the request. */
function scheduleNameOf({ plan, request }: TrackedPlan): string | undefined {
  return plan.timers && request.query["schedule"];
}

function titleOf(tracked: TrackedPlan): string {
  const scheduleName = scheduleNameOf(tracked);
  if (scheduleName) return `Run the schedule ${displayText(scheduleName)}`;
  const { verb } = ACTION_WORDS[actionOf(tracked)];
  return `${verb} ${countWithNoun(tracked.plan.count, plannedNoun(tracked))}`;
}

/** Returns the URL of what the plan selects, for a user who did not come from a list. */
function selectionUrl(site: Site, { plan, queue, request, retryOf }: TrackedPlan): string {
  if (retryOf !== undefined) return retriedJobsUrl(site, retryOf);
  const { timers } = plan;
  return site.link(timers ? "messages" : "causes", {
    queue,
    timers,
    where: request.query["where"],
  });
}

/** Renders "Cancel" or "Back to …". The retry of one job returns to that job, and not to a list. */
function exitLink(
  site: Site,
  tracked: TrackedPlan,
  kind: "cancel" | "back",
  className = "button",
): Html {
  const { plan, retryOf } = tracked;
  const url = selectionUrl(site, tracked);
  const noun = !retryOf ? `${messageNoun(plan)}s` : retryOf.id ? "job" : "failed jobs";
  const text = kind === "cancel" ? "Cancel" : `Back to the ${noun}`;
  return retryOf?.id === undefined
    ? backLink(kind, url, text, className)
    : html`<a class="${className}" href="${url}">${text}</a>`;
}

/** What the user entered as another target queue, and why it cannot be used. */
export interface RefusedTarget {
  readonly name: string;
  readonly problem: string;
}

/** Renders the plan's current step. `fates` is empty except after a trial. */
export function planPage(
  site: Site,
  tracked: TrackedPlan,
  fates: readonly Fate[],
  refusedTarget?: RefusedTarget,
): Html {
  const { plan, progress, report, retryOf } = tracked;
  const parents = retryOf
    ? retryParents(site, retryOf)
    : [[plan.queue, selectionUrl(site, tracked)] as const];
  const title = titleOf(tracked);
  const stepIndex = report ? 2 : progress ? 1 : 0;
  const steps = ["Plan", "Progress", "Report"].map((name, index) =>
    html`<li aria-current="${index === stepIndex ? "step" : "false"}">${name}</li>`
  );
  const body = report
    ? html`${reportStep(site, tracked, report)}${
      fates.length > 0 && fateList(site, tracked, fates)
    }`
    : progress
    ? progressStep(site, tracked, progress)
    : previewStep(site, tracked, title, refusedTarget);
  const content = html`
    <div class="heading">
      <h1>${title}</h1>
      <ol class="steps">${steps}</ol>
    </div>${body}
  `;
  // While the plan runs, poll its progress. `whole` reloads the page once the report is ready.
  const live = stepIndex === 1 ? { live: { everyMs: 500, whole: true } } : {};
  return layout(site, { title, parents, ...live }, content);
}

function countList(counts: Readonly<Record<string, number>>): Html | undefined {
  const lines = Object.entries(counts).slice(0, 50)
    .map(([name, value]) =>
      html`<p>${displayText(name, 500)} <span class="chip">${formatCount(value)}</span></p>`
    );
  return lines.length === 0 ? undefined : html`${lines}`;
}

/**
 * Renders a form that creates a new plan by resubmitting this plan's request, plus the fields in
 * `controls`. `omittedField` names an original field that the controls replace, and `query`
 * overrides parameters of the URL.
 */
function replanForm(
  site: Site,
  { request, retryOf }: TrackedPlan,
  controls: Html,
  { omittedField, query }: { readonly omittedField?: string; readonly query?: Query } = {},
): Html {
  const fields = request.form.filter(([name]) => name !== omittedField)
    .map(([name, value]) => html`<input type="hidden" name="${name}" value="${value}">`);
  const url = site.link(retryOf ? "retry" : "plan", { ...request.query, ...HAS_FIELDS, ...query });
  return html`<form class="actions" method="post" action="${url}">${fields}${controls}</form>`;
}

/**
 * Renders the forms for the variants that apply to this plan: a trial, a different target queue, or
 * (on Kafka and Pulsar) sending to every consumer group instead of only the one that failed.
 */
function variantForms(
  site: Site,
  tracked: TrackedPlan,
  refusedTarget: RefusedTarget | undefined,
): Html | undefined {
  const { plan, isTrial } = tracked;
  // A drop has no variants. Timers and retries can only have a trial, which needs enough messages.
  if (plan.action === "drop" || (plan.timers && plan.count <= TRIAL_SIZE)) return undefined;
  const trialButton =
    html`<button class="button" name="trial" value="true">Try ${TRIAL_SIZE} first</button>`;
  if (tracked.retryOf !== undefined) {
    if (tracked.retryOf.id !== undefined || isTrial || plan.count <= TRIAL_SIZE) return undefined;
    return html`<div class="foot actions">${replanForm(site, tracked, trialButton)}</div>`;
  }
  const trialField = html`<input type="hidden" name="trial" value="${`${isTrial}`}">`;
  const everyGroupControls =
    html`${trialField}<button class="button" name="everyGroup" value="true">Plan for every group</button>`;
  // The focus scrolls the form into view, which on a phone is below the plan's summary.
  const refusedAttributes = refusedTarget &&
    html`value="${refusedTarget.name}" aria-invalid="true" aria-describedby="target-problem" autofocus`;
  const targetProblem = refusedTarget &&
    html`<p class="field-problem" id="target-problem" role="alert">${
      displayText(refusedTarget.problem, 500)
    }</p>`;
  const targetOptions = { omittedField: "to", query: { id: tracked.id } };
  const targetControls = html`
    ${trialField}
    <input name="to" aria-label="Another target" placeholder="Name of another queue" required
      autocomplete="off" spellcheck="false" ${refusedAttributes}>
    <button class="button">Plan with this target</button>
    ${targetProblem}
  `;
  return html`
    <div class="foot actions">
      ${plan.count > TRIAL_SIZE && replanForm(site, tracked, trialButton)}
      ${!plan.timers && replanForm(site, tracked, targetControls, targetOptions)}
      ${!plan.timers && Object.keys(plan.groups).length > 0 &&
        replanForm(site, tracked, everyGroupControls)}
    </div>
  `;
}

function consumerCounts({ consumers }: Plan): Html | undefined {
  const lines = Object.entries(consumers).slice(0, 50).map(([name, value]) =>
    html`<p>${displayText(name, 500)} <span class="chip">${
      value === null ? "unknown" : formatCount(value)
    }</span></p>`
  );
  return lines.length === 0 ? undefined : html`${lines}`;
}

/** Renders each target queue's status. `plan.consumers` names all but the dead-letter queues. */
function targetStatuses(plan: Plan): Html | undefined {
  const lines = Object.keys(plan.consumers).slice(0, 50).map((name) =>
    html`<p>${displayText(name, 500)}: ${displayText(targetStatus(plan, name), 500)}</p>`
  );
  return lines.length === 0 ? undefined : html`${lines}`;
}

function skippedCounts({ plan, retryOf }: TrackedPlan): Html | undefined {
  if (retryOf === undefined) return countList(plan.skipped);
  const countsByExplanation = Object.entries(plan.skipped)
    .map(([reason, skippedCount]) => [whySkipped(reason, "retry"), skippedCount]);
  return countList(Object.fromEntries(countsByExplanation));
}

function retryScopeRow({ id, urn, queue, where }: RetryScope): [string, Html | string] {
  if (id !== undefined) return ["Job", html`<code>${displayText(id)}</code>`];
  if (urn !== undefined) return ["URN", html`<code>${displayText(urn)}</code>`];
  const queueClause = queue === undefined ? "" : ` on ${displayText(queue)}`;
  return ["Jobs", `all failed jobs${queueClause}${where ? " that match the filter" : ""}`];
}

/**
 * Returns the work queue to use in a sample message's link. A retry reads several dead-letter
 * queues, so this looks for the work queue whose dead-letter queue contains the message. A drop
 * of timers includes parent jobs, which may be on other queues.
 */
function workQueueOf(
  site: Site,
  { plan, queue, retryOf }: TrackedPlan,
  message: FoundMessage,
): string {
  // A timer may belong to a topic that the plan's queue subscribes to, and that cannot be opened.
  if (plan.timers) return site.allowsQueue(message.queue) ? message.queue : queue;
  if (retryOf === undefined) return queue;
  const isOwner = (queue: string): boolean => site.nameOf({ queue, dead: true }) === message.queue;
  return [message.deadLetter?.originalQueue || queue, ...Object.keys(plan.targets)].find(isOwner) ??
    queue;
}

function previewStep(
  site: Site,
  tracked: TrackedPlan,
  title: string,
  refusedTarget: RefusedTarget | undefined,
): Html {
  const { id, plan, queue, where, change, picked: tickedRowCount, retryOf, trialWarning } = tracked;
  const scheduleName = scheduleNameOf(tracked);
  const filter = where === ""
    ? `none (all ${messageNoun(plan)}s)`
    : html`<code>${displayText(where, 1_000)}</code>`;
  const warnings = warningList(site, [...plan.warnings, ...trialWarning ? [trialWarning] : []]);
  const place = { queue, dead: !plan.timers, timers: plan.timers ?? false };
  const summary = factList([
    ["On", formatLocation(site, plan.location)],
    ["From", displayText(plan.queue)],
    retryOf !== undefined
      ? retryScopeRow(retryOf)
      : scheduleName
      ? ["Schedule", displayText(scheduleName)]
      : tickedRowCount > 0
      ? ["Selected", formatCount(tickedRowCount)]
      : ["Filter", filter],
    ["Filter", retryOf?.where && filter],
    ["Trial", tracked.isTrial ? `only the first ${TRIAL_SIZE}` : undefined],
    ["Examined", formatCount(plan.examined)],
    ["To", countList(plan.targets)],
    ["Only for consumer groups", countList(plan.groups)],
    ["Status", targetStatuses(plan)],
    ["Consumers", consumerCounts(plan)],
    ["Skipped", skippedCounts(tracked)],
    [
      "Change",
      change || undefined,
    ],
  ]);
  if (plan.count === 0) {
    const link = exitLink(site, tracked, "back");
    const emptyCard = emptyState("inbox", "Nothing to do", "This plan affects no messages.", link);
    // If messages were skipped because they have no target queue, let the user name one.
    return html`${warnings}${emptyCard}<section class="card">${summary}${
      plan.skipped["noTarget"] && variantForms(site, tracked, refusedTarget)
    }</section>`;
  }
  const isDrop = plan.action === "drop";
  const exportUrl = site.link("export", { ...place, plan: id });
  // The export is a download link that cannot ask for consent, so it is offered only if browsing
  // has no side effects.
  const exportLink = site.receiveWarningFor(place) === undefined &&
    html`<a href="${exportUrl}">Export them first</a>`;
  const dropWarning = html`
    <p class="notice bad"><span>Dropped messages cannot be restored.</span>${exportLink}</p>
  `;
  const sampleTitle = plan.sample.length < plan.count ? "Sample" : "Affected messages";
  const sampleCard = html`
    <section class="card">
      <div class="toolbar"><h2>${sampleTitle}</h2></div>
      ${messageTable(
        place,
        plan.sample.map((message) =>
          messageRow(site, { ...place, queue: workQueueOf(site, tracked, message) }, message)
        ),
      )}
    </section>
  `;
  const rateField = html`
    <label
      class="rate">At most <input name="rate" type="number" min="1" placeholder="any"> per second</label>
  `;
  const offer = retryOffer(site, tracked);
  // A retry offer replaces the plan's own advice to retry, which is written for the command line.
  const notes = offer ? plan.notes.filter((note) => !isRetryAdvice(note)) : plan.notes;
  const applyButtonClass = isDrop ? "danger" : offer?.mainButton ? "" : "primary";
  const cancelLink = exitLink(site, tracked, "cancel");
  const hasRateField = plan.count > 1;
  // The button always submits the rate field, whereas a bare POST to the form's URL sets no rate.
  const submitUrl = site.link("apply", { id, ...hasRateField && HAS_FIELDS });
  const applyLabel = scheduleName ? "Run now" : title;
  const applyForm = html`
    <form class="foot actions" method="post" action="${site.link("apply", { id })}">
      <button class="button ${applyButtonClass}" formaction="${submitUrl}">${applyLabel}</button>
      ${!offer?.mainButton && cancelLink}
      ${hasRateField && rateField}
    </form>
    ${variantForms(site, tracked, refusedTarget)}
  `;
  return html`
    ${isDrop && dropWarning}
    ${clearTextWarning(tracked)}
    ${offer?.notice}
    ${warnings}
    ${cancelParentLinks(site, plan)}
    ${notes.map((note) => html`<p class="notice">${displayText(note, 1_000)}</p>`)}
    <section class="card">
      <div class="toolbar"><h2>Nothing has changed yet</h2></div>
      ${summary}
      ${offer?.mainButton && html`<div class="foot actions">${offer.mainButton}${cancelLink}</div>`}
      ${needsClearTextConsent(tracked) ? clearTextConsent(site, tracked, cancelLink) : applyForm}
    </section>
    ${plan.sample.length > 0 && sampleCard}
  `;
}

/** Links to the Cancel page of each parent job that the plan's warnings say will start. */
function cancelParentLinks(site: Site, { startingParentIds = [] }: Plan): Html | undefined {
  if (startingParentIds.length === 0) return undefined;
  const links = startingParentIds.map((id) =>
    html`<a href="${site.link("cancel", { id })}">Cancel ${displayText(id)}</a>`
  );
  return html`<p class="notice"><span>To keep a parent from starting:</span>${links}</p>`;
}

function clearTextWarning({ plan: { clearFields = [] } }: TrackedPlan): Html | undefined {
  if (clearFields.length === 0) return undefined;
  const text = `${displayText(clearFields.join(", "), 500)} will not be encrypted. Other fields ` +
    "are, but this inspector cannot tell whether a new field should be. For personal data, use " +
    "'bq dlq edit' with a config that encrypts the field.";
  return html`<p class="notice bad">${text}</p>`;
}

/** Renders the button that creates the same plan with the user's consent to its clear text. */
function clearTextConsent(site: Site, tracked: TrackedPlan, cancelLink: Html): Html {
  const controls = html`
    <input type="hidden" name="trial" value="${`${tracked.isTrial}`}">
    <button class="button risky" name="${CLEAR_TEXT_FIELD}" value="true">Continue without encryption</button>
    ${cancelLink}
  `;
  return html`<div class="foot">${replanForm(site, tracked, controls)}</div>`;
}

/** Names the store that a running plan needs and cannot reach, if there is one. */
function unreachableStore({ bq }: Site, { plan, retryOf }: TrackedPlan): string | undefined {
  const needsBroker = !(plan.timers && plan.action === "drop");
  if (needsBroker && !bq.internals.connected()) return "broker";
  return (plan.timers || retryOf) && bq.health().companion?.error ? "companion" : undefined;
}

function progressStep(site: Site, tracked: TrackedPlan, { done, total, failed }: Progress): Html {
  const { id, stop: stopController } = tracked;
  const text = `${formatCount(done)} of ${formatCount(total)} ${
    ACTION_WORDS[actionOf(tracked)].past
  }`;
  const store = unreachableStore(site, tracked);
  return html`
    <section class="card empty">
      <div class="meter" id="meter" data-live>
        <h2>${text}${failed > 0 && `, ${formatCount(failed)} failed`}</h2>
        <progress max="${total}" value="${done + failed}" aria-label="Progress"></progress>
        ${store &&
          html`<p class="notice warn">Waiting for the ${store}, which cannot be reached.</p>`}
      </div>
      <p>${stopController.signal.aborted
        ? "Stopping…"
        : "The operation continues if you leave this page."}</p>
      <form method="post" action="${site.link("stop", { id })}">
        <button class="button risky">Stop</button>
      </form>
    </section>
  `;
}

function reportStep(
  site: Site,
  tracked: TrackedPlan,
  { done, total, failed, stopped, error, missing = 0 }: Report,
): Html {
  const { id, plan, isTrial, request, retryOf } = tracked;
  const { past } = ACTION_WORDS[actionOf(tracked)];
  // The plan's other messages were not found again, so a new plan would not find them either.
  const noneRemain = missing > 0 && done + missing === total;
  const isFullyApplied = done === total && failed === 0 && error === undefined;
  const skippedTotal = Object.values(plan.skipped).reduce((sum, skipped) => sum + skipped, 0);
  // Skipped messages count as unfinished work, except those for which a retry had nothing to do.
  const leavesWork = retryOf === undefined
    ? skippedTotal > 0
    : Object.keys(plan.skipped).some((reason) => !NOTHING_TO_RETRY_REASONS.includes(reason));
  const title = isFullyApplied && !leavesWork
    ? "Done"
    : error
    ? "Stopped by an error"
    : stopped
    ? "Stopped"
    : noneRemain && done === 0
    ? "Nothing left to do"
    : "Partly done";
  const text = [
    `${formatCount(done)} of ${formatCount(total)} ${past}.`,
    failed > 0 ? `${formatCount(failed)} failed.` : "",
    skippedTotal > 0 ? `The plan skipped ${formatCount(skippedTotal)} more.` : "",
    error ? errorText(error, 1_000) : "",
    noneRemain ? missingText(tracked, missing) : "",
    isFullyApplied || noneRemain ? "" : "Create a new plan for the remaining messages.",
  ].join(" ");
  const link = exitLink(site, tracked, "back", "button primary");
  const planTheRestForm = isTrial &&
    replanForm(site, tracked, html`<button class="button">Plan the rest</button>`, {
      query: { afterTrial: id, fields: request.form.length > 0 },
    });
  const iconName = isFullyApplied && !leavesWork ? "check" : stopped && !error ? "stop" : "alert";
  return emptyState(iconName, title, text, html`${link}${planTheRestForm}`);
}

/** Explains why `count` of the planned messages were not found when the plan ran. */
function missingText(tracked: TrackedPlan, count: number): string {
  const noun = plannedNoun(tracked);
  return `None of the planned ${noun}s remain: a worker or another operator has already taken ` +
    `${countWithNoun(count, noun)}, or is holding ${count === 1 ? "it" : "them"}.`;
}

function whyUnknown({ bq, receiveWarning }: Site): string {
  if (receiveWarning === undefined) {
    return "The search was incomplete or a message has no id, so some statuses are unknown. " +
      "Click an id to search for that message.";
  }
  const noReports = hasCompanion(bq) ? "" : " Without a companion, workers report nothing either.";
  return "This broker shows messages only by receiving them, so its queues were not searched." +
    `${noReports} To see whether a message failed again, browse the dead letters.`;
}

/** Renders what has happened to each message of a trial. */
function fateList(site: Site, { id, queue }: TrackedPlan, fates: readonly Fate[]): Html {
  const totals = Object.entries(FATE_LABELS).flatMap(([state, text]) => {
    const { length } = fates.filter((fate) => fate.state === state);
    return length === 0 ? [] : `${length} ${text}`;
  });
  const rows = fates.map(({ message, state, error }) => {
    const href = site.link("trace", { id: message.id.slice(0, 500), queue });
    const traceLink = message.id &&
      html`<a href="${href}"><code>${displayText(message.id)}</code></a>`;
    return [FATE_LABELS[state], html`${traceLink} ${error && storedFailure(error)}`] as const;
  });
  const unknownCount = fates.filter(({ state }) => state === "unknown").length;
  const unknownNote = unknownCount > 0 && html`<p class="foot">${whyUnknown(site)}</p>`;
  const isBlind = site.receiveWarning !== undefined && unknownCount === fates.length;
  const title = isBlind
    ? "The outcomes cannot be seen here"
    : `Current status: ${totals.join(", ")}`;
  // Without a companion, another check would see no more.
  const checkLink = (!isBlind || hasCompanion(site.bq)) &&
    html`<a class="button" href="${site.link("job", { id })}">Check again</a>`;
  return html`
    <section class="card">
      <div class="toolbar">
        <h2>${title}</h2>
        ${checkLink}
      </div>
      ${unknownNote}
      ${factList(rows)}
    </section>
  `;
}
