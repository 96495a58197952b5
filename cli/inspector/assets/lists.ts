/**
 * The inspector's CSS for displaying data: count tiles, charts, tables, causes, traces and code.
 *
 * `.scaled` is the queue depth chart with its axes, and `.minutes` the messages-per-minute chart.
 * A `.cause` is a group of dead letters, with its count (`.share`) and its error (`.what`).
 *
 * @module
 */

/** The last part of the stylesheet that `files.ts` assembles. */
export const LISTS: string = `
.tiles { display: flex; gap: 12px; margin-bottom: 20px; }
.tile { flex: 1; min-width: 0; padding: 14px var(--pad); }
.tile dt { display: flex; align-items: center; gap: 8px; color: var(--quiet); font-weight: 500; }
.tile dt span { margin-left: auto; font-weight: 400; }
.tile dd { font-size: 1.75rem; font-weight: 600; font-variant-numeric: tabular-nums; letter-spacing: -0.02em; }
.tile.ready dt::before { background: #6366f1; }
.tile.inFlight dt::before { background: #10b981; }
.tile.delayed dt::before { background: #f59e0b; }
.tile.deadLetters dt::before { background: #f43f5e; }
.tile.deadLetters.some dd { color: var(--bad); }
.tile.wide { flex: 1.7; }
.tile.wide dt::before { content: none; }
.tile .chart { height: 38px; margin-top: 4px; }
.chart { display: block; width: 100%; height: 32px; }
.chart polygon { fill: var(--accent); opacity: 0.13; }
.chart polyline {
  fill: none;
  stroke: var(--accent);
  stroke-width: 1.6;
  stroke-linejoin: round;
  vector-effect: non-scaling-stroke;
}
.scaled { display: grid; grid-template-columns: auto minmax(min-content, 1fr); gap: 0 6px; color: var(--quiet); font-size: 0.6875rem; font-weight: 400; line-height: 1; letter-spacing: 0; white-space: nowrap; }
.scaled .scale { display: flex; flex-direction: column; justify-content: space-between; text-align: right; }
.scaled .ticks { display: flex; grid-column: 2; justify-content: space-between; gap: 12px; margin-top: 2px; }
.stale .chart { filter: grayscale(1); }

.minutes { display: grid; grid-template-columns: auto minmax(0, 1fr); gap: 4px 8px; padding: 12px var(--pad); color: var(--quiet); font-size: 0.75rem; }
.minutes figcaption { grid-column: 1 / -1; margin-bottom: 8px; column-gap: 16px; }
.minutes svg { width: 100%; height: 96px; overflow: visible; }
.minutes .scale, .minutes .ticks { display: flex; justify-content: space-between; white-space: nowrap; }
.minutes .scale { flex-direction: column; min-width: 3ch; margin-block: -9px; text-align: right; }
.minutes .ticks { grid-column: 2; }
/* The outline keeps a minute of a whole day visible. */
.minutes path { stroke: var(--bar); stroke-width: 0.75; vector-effect: non-scaling-stroke; }
.minutes .grid { stroke: var(--line); stroke-width: 1; }
.minutes .handled { --bar: light-dark(#818cf8, #6366f1); fill: var(--bar); }
.minutes .failed { --bar: var(--bad); fill: var(--bar); }
.minutes .key::before { content: ""; display: inline-block; width: 8px; height: 8px; margin-right: 6px; background: var(--bar); }
.stale .minutes svg { filter: grayscale(1); }

.title { color: inherit; font-weight: 600; text-decoration: none; }
a.title:hover { color: var(--accent); text-decoration: underline; }
.id { white-space: nowrap; }
.title + .id { margin-left: 6px; }
.failure { color: var(--bad); }
.clamp { display: -webkit-box; -webkit-box-orient: vertical; -webkit-line-clamp: 3; overflow: hidden; }
#job .facts .clamp { display: block; }
.line { overflow: hidden; text-overflow: ellipsis; white-space: nowrap; }

.rows { width: 100%; border-collapse: collapse; table-layout: fixed; }
.rows :is(th, td) { padding: 12px var(--pad); font-weight: 400; text-align: left; }
.rows thead th { padding-block: 9px; color: var(--quiet); font-size: 0.75rem; font-weight: 500; white-space: nowrap; }
.rows thead { background: color-mix(in srgb, var(--raised) 55%, transparent); }
.rows tbody tr { border-top: 1px solid var(--line); }
.rows tbody tr:hover, .cause:hover { background: color-mix(in srgb, var(--raised) 55%, transparent); }
.rows .number { font-variant-numeric: tabular-nums; text-align: right; white-space: nowrap; }
.queues thead .number { width: 10.5%; }
.queues thead th:last-child { width: 13%; }
.status { margin-top: 4px; font-size: 0.8125rem; }
.queues thead th:first-child { width: 32%; }
.queues .dead .chip { min-width: 44px; font-size: 0.875rem; font-weight: 600; text-align: center; }
.queues .dead .chip:hover { text-decoration: underline; }
.messages thead th + th { width: 120px; }
.messages thead th:nth-child(2) { width: 160px; }
.statuses { margin: -8px 0 14px; }
.activity { display: grid; grid-template-columns: minmax(0, 2fr) minmax(0, 3fr); margin-bottom: 20px; }
.activity .none { padding: 12px var(--pad); }
#urns { max-height: 264px; overflow-y: auto; border-left: 1px solid var(--line); font-size: 0.8125rem; }
.urns thead th + th { width: 100px; }
.urns.rows :is(th, td) { padding-block: 8px; }
.urns.rows .number { padding-left: 0; }
.workers thead th + th { width: 110px; }
.workers thead th:nth-child(2) { width: 190px; }
.schedules thead th:first-child { width: 24%; }
.jobs thead th:nth-child(n + 3) { width: 130px; }
.jobs.parts thead th:last-child { width: 200px; }

.cause { display: flex; align-items: center; gap: 12px 20px; padding: 14px var(--pad); }
.cause + .cause { border-top: 1px solid var(--line); }
.share { flex: none; width: min-content; min-width: 104px; white-space: nowrap; }
.share strong { font-size: 1.25rem; font-weight: 600; font-variant-numeric: tabular-nums; }
.share progress { --bar: #f43f5e; width: 100%; height: 4px; }
.what { flex: 1; min-width: 0; }
.what .meta { margin-top: 4px; font-size: 0.8125rem; }

.what var { color: var(--quiet); font-style: normal; font-weight: 400; }
.cause:not(:hover, :focus-within) .button { border-color: transparent; background: none; box-shadow: none; }

.facts { padding: 10px var(--pad); }
.facts > div { display: grid; grid-template-columns: minmax(0, 110px) minmax(0, 1fr); gap: 12px; padding: 5px 0; }
.facts dt { color: var(--quiet); }

.differences li + li { margin-top: 6px; }
.differences :is(del, ins) { display: inline-block; max-width: 100%; text-decoration: none; }
.differences strong { margin-right: 6px; }
.differences del { color: var(--bad); }
.differences ins { color: var(--good); }

.trace { padding: 16px var(--pad) 4px; }
.trace li { position: relative; padding: 0 0 14px 24px; }
.trace li::before, .trace li:not(:last-child)::after { content: ""; position: absolute; }
.trace li::before { top: 6px; left: 0; width: 10px; height: 10px; border-radius: 50%; background: #6366f1; }
.trace li.dead::before { background: #f43f5e; }
.trace li::after { inset: 20px auto -2px 4px; width: 2px; background: var(--line); }

.code { padding: 14px var(--pad); }
.bytes { word-break: break-all; line-break: anywhere; }
.code .name { color: var(--accent); }
.code .string { color: var(--good); }
.code .literal { color: var(--warn); }

@media (max-width: 860px) {
  .tiles { display: grid; grid-template-columns: 1fr 1fr; gap: 8px; }
  .tile { padding-block: 10px; }
  .tile dd { font-size: 1.375rem; }
  .tile.wide { grid-column: 1 / -1; }
  .compact .tiles { grid-template-columns: repeat(4, auto); gap: 6px; margin-bottom: 10px; }
  .compact .tile { padding: 8px 10px; }
  .compact .tile dt { font-size: 0.75rem; white-space: nowrap; }
  .compact .tile dt::before { content: none; }
  .compact .tile dd { font-size: 1.125rem; }
  .compact .tile.unknown dd { font-size: 0.8125rem; line-height: 2; white-space: nowrap; }
  .compact .tile .chart, .chart { height: 24px; }
  .rows thead { display: none; }
  .rows, .rows tbody { display: block; }
  .rows tbody tr { display: grid; grid-template-columns: repeat(4, minmax(0, 1fr)); gap: 8px; padding: 12px var(--pad); }
  .rows tbody tr:first-child { border: 0; }
  .rows :is(th, td), .rows .number { padding: 0; text-align: left; }
  .rows [data-label]::before { content: attr(data-label); display: block; color: var(--quiet); font-size: 0.75rem; }
  .queues tbody th { grid-area: 1 / 1 / 2 / 3; font-size: 1rem; }
  .queues .dead { grid-area: 1 / 3 / 2 / 5; text-align: right; }
  .queues .dead[data-label]::before { display: inline; margin-right: 4px; }
  .queues .depth { order: 1; grid-column: 1 / -1; }
  .activity { display: block; margin-bottom: 10px; }
  .activity .minutes svg { height: 40px; }
  #urns { border-top: 1px solid var(--line); border-left: 0; }
  .urns.rows :is(th, td) { padding-block: 0; }
  .urns tbody th, .messages tbody th, .workers tbody th { grid-column: 1 / -1; }
  .jobs tbody :is(th, td:first-of-type), .jobs.parts td { grid-column: 1 / -1; }
  .schedules tbody :is(th, td) { grid-column: 1 / -1; }
  .messages td:nth-child(2) { grid-column: span 2; }
  .cause { flex-wrap: wrap; align-items: start; column-gap: 14px; }
  .share { min-width: 56px; }
  .cause .actions { flex-basis: 100%; }
  .cause:not(:hover, :focus-within) .button { border-color: var(--line); }
  .toolbar .actions .icon { display: none; }
  .toolbar .actions .button { padding-inline: 8px; }
  .cause .button, .toolbar .actions, .toolbar .actions .button { flex: auto; }
}
`;
