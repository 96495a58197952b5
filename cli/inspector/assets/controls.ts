/**
 * The inspector's CSS for buttons, form fields, tabs, chips, notices, cards and progress bars.
 *
 * The browser script (`script.ts`) sets two classes on the root element: `scripted` once it runs,
 * and `stale` while live updates are interrupted. `.live` is the button that toggles those updates.
 *
 * @module
 */

/** The second part of the stylesheet that `files.ts` assembles. */
export const CONTROLS: string = `
.icon {
  flex: none;
  width: 16px;
  height: 16px;
  fill: none;
  stroke: currentColor;
  stroke-width: 2;
  stroke-linecap: round;
  stroke-linejoin: round;
}
.button {
  display: inline-flex;
  align-items: center;
  justify-content: center;
  gap: 6px;
  min-height: 34px;
  padding: 0 12px;
  border: 1px solid var(--edge);
  border-radius: 8px;
  background: var(--card);
  box-shadow: var(--shadow);
  color: var(--text);
  font: inherit;
  font-weight: 500;
  text-decoration: none;
  white-space: nowrap;
  cursor: pointer;
}
.button:hover { background: var(--raised); }
.button.primary { border-color: transparent; background: #4f46e5; color: #fff; }
.button.primary:hover { background: #4338ca; }
.button.danger { border-color: transparent; background: #c81e42; color: #fff; }
.button.danger:hover { background: #a81837; }
.button.risky { color: var(--bad); }
.button.plain { padding: 0 9px; border-color: transparent; box-shadow: none; color: var(--quiet); }
.live::before, .tile dt::before { content: ""; width: 8px; height: 8px; border-radius: 50%; }
.live[aria-pressed="true"]::before { background: var(--good); box-shadow: 0 0 0 3px var(--good-soft); }
.live[aria-pressed="false"]::before { border: 2px solid var(--quiet); }
.stale .live::before { background: var(--bad); box-shadow: none; }
:root:not(.scripted) :is(#theme, #live) { display: none; }
.actions { display: flex; flex-wrap: wrap; align-items: center; gap: 8px; }

input, textarea {
  min-height: 34px;
  padding: 0 10px;
  border: 1px solid var(--edge);
  border-radius: 8px;
  background: var(--card);
  color: inherit;
}
input { font: inherit; }
::placeholder { color: var(--quiet); opacity: 1; }
input:focus-visible, textarea:focus-visible { outline-offset: -1px; }
input[aria-invalid="true"] { border-color: var(--bad); }
.field { position: relative; display: flex; align-items: center; }
.field input { width: 100%; }
.field .icon { position: absolute; left: 10px; color: var(--quiet); }
.field .icon + input { padding-left: 34px; }
.filter { display: grid; grid-template-columns: 1fr auto; gap: 4px 8px; margin-bottom: 12px; }
.filter input { min-height: 38px; font: 0.8125rem var(--mono); }
.filter ::placeholder { font: italic 0.8125rem Inter, system-ui, sans-serif; }
.filter details { grid-column: 1 / -1; color: var(--quiet); font-size: 0.8125rem; }
.filter summary { width: fit-content; padding-block: 3px; cursor: pointer; }
.filter ul { display: grid; grid-template-columns: repeat(auto-fill, minmax(290px, 1fr)); gap: 6px; }
.filter code { padding: 2px 6px; border-radius: 5px; background: var(--accent-soft); color: var(--accent); }
.editor { display: grid; gap: 8px; padding: var(--pad); }
.editor label { font-weight: 600; }
.editor textarea { margin-bottom: 8px; padding: 12px; background: var(--page); resize: vertical; }
.pick { display: flex; gap: 12px; }
.pick > div { flex: 1; min-width: 0; }
.pick input { flex: none; width: 24px; height: 24px; min-height: 0; margin: 0; accent-color: #4f46e5; }
.rate { margin-left: auto; }
.rate input { width: 84px; margin-inline: 4px; }

.tabs { display: flex; flex-wrap: wrap; gap: 0 24px; margin-bottom: 16px; border-bottom: 1px solid var(--line); scroll-margin-top: 8px; }
.tabs a { margin-bottom: -1px; padding: 8px 2px; color: var(--quiet); font-weight: 500; text-decoration: none; }
.tabs a:hover { color: var(--text); }
.tabs a[aria-current="page"] { border-bottom: 2px solid var(--accent); color: var(--accent); }
.steps { display: flex; gap: 4px; color: var(--quiet); counter-reset: step; }
.steps li { padding: 4px 12px; border-radius: 99px; counter-increment: step; }
.steps li::before { content: counter(step); margin-right: 6px; }
.steps [aria-current="step"] { background: var(--accent-soft); color: var(--accent); font-weight: 600; }

.chip {
  display: inline-block;
  padding: 2px 9px;
  border-radius: 99px;
  background: var(--raised);
  color: var(--quiet);
  font-size: 0.75rem;
  font-weight: 500;
  text-decoration: none;
}
.chip.bad { background: var(--bad-soft); color: var(--bad); }
.chip.warn, .chip.delayed { background: var(--warn-soft); color: var(--warn); }
.chip.ready { background: var(--accent-soft); color: var(--accent); }
.chip.inFlight { background: var(--good-soft); color: var(--good); }
.notice, #outage:not(:empty) {
  display: flex;
  flex-wrap: wrap;
  align-items: center;
  gap: 8px 12px;
  margin-bottom: 16px;
  padding: 12px var(--pad);
  border-radius: 10px;
  background: var(--accent-soft);
}
.notice > :first-child { flex: 1 1 260px; }
.notice summary { cursor: pointer; }
.notice.warn { background: var(--warn-soft); color: var(--warn); }
.notice.bad, #outage:not(:empty) { background: var(--bad-soft); color: var(--bad); }

.card, .tile, main > .trace {
  border: 1px solid var(--line);
  border-radius: 12px;
  background: var(--card);
  box-shadow: var(--shadow);
}
.card { margin-bottom: 16px; overflow: hidden; }
.toolbar {
  display: flex;
  flex-wrap: wrap;
  align-items: center;
  gap: 8px;
  min-height: 52px;
  padding: 9px var(--pad);
  border-bottom: 1px solid var(--line);
}
.toolbar > :first-child { margin-right: auto; }
.foot { padding: 12px var(--pad); border-top: 1px solid var(--line); color: var(--quiet); }
.toolbar + .foot { border: 0; }
.problem {
  padding: 14px var(--pad);
  border-color: color-mix(in srgb, var(--bad) 30%, transparent);
  background: var(--bad-soft);
}
.problem h3, .problem p { color: var(--bad); }
.field-problem { flex-basis: 100%; color: var(--bad); overflow-wrap: anywhere; }
.problem .code { padding: 6px 0 0; }
mark { border-radius: 3px; background: var(--bad); color: var(--card); }
.empty { display: grid; justify-items: center; gap: 8px; padding: 56px var(--pad); text-align: center; }
.empty h2 { font-size: 1.125rem; }
.empty p { max-width: 60ch; margin-bottom: 8px; color: var(--quiet); }
.disc { display: flex; margin-bottom: 6px; padding: 14px; border-radius: 50%; background: var(--accent-soft); color: var(--accent); }
.disc .icon { width: 24px; height: 24px; }
.disc.check { background: var(--good-soft); color: var(--good); }
.disc.alert { background: var(--bad-soft); color: var(--bad); }

progress {
  --bar: var(--accent);
  display: block;
  width: 100%;
  height: 8px;
  overflow: hidden;
  border: 0;
  border-radius: 99px;
  appearance: none;
  background: var(--line);
}
progress::-webkit-progress-bar { background: var(--line); }
progress::-webkit-progress-value { background: var(--bar); }
progress::-moz-progress-bar { background: var(--bar); }
.meter { display: grid; gap: 14px; width: min(100%, 520px); font-variant-numeric: tabular-nums; }

@media (max-width: 680px) {
  .button, input { min-height: 40px; }
  /* A phone zooms into a field with smaller type. */
  input, textarea, .filter input { font-size: 1rem; }
  .rate { margin-left: 0; }
}
`;
