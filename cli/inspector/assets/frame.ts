/**
 * The inspector's base CSS: the light and dark colours, typography, top bar and page grid.
 *
 * `--line` colours dividers, `--edge` the borders of controls, and `--quiet` secondary text.
 * `.unseen` is text for screen readers only. `.whereabouts` is the strip that names the broker.
 *
 * @module
 */

/** The first part of the stylesheet that `files.ts` assembles. */
export const FRAME: string = `
:root {
  color-scheme: light dark;
  --page: light-dark(#f6f7fa, #0c0f17);
  --card: light-dark(#ffffff, #141925);
  --raised: light-dark(#f2f4f8, #1c2232);
  --line: light-dark(#e3e6ee, #262e41);
  --edge: light-dark(#cdd3e0, #38425a);
  --text: light-dark(#151a29, #e8ebf4);
  --quiet: light-dark(#596278, #9aa4bb);
  --accent: light-dark(#4f46e5, #a0a8ff);
  --accent-soft: light-dark(#eeefff, #22264d);
  --bad: light-dark(#b91c3c, #ff96a5);
  --bad-soft: light-dark(#fff0f2, #341a25);
  --good: light-dark(#08704f, #5fdcab);
  --good-soft: light-dark(#e6f8f0, #112e28);
  --warn: light-dark(#8a4d00, #f6c565);
  --warn-soft: light-dark(#fff5de, #322817);
  --shadow: 0 1px 2px light-dark(#151a290d, #0006);
  --mono: ui-monospace, "SF Mono", "Cascadia Mono", Menlo, "DejaVu Sans Mono", monospace;
  --pad: 20px;
}
:root[data-theme="light"] { color-scheme: light; }
:root[data-theme="dark"] { color-scheme: dark; }

* { box-sizing: border-box; margin: 0; }
body {
  background: var(--page);
  color: var(--text);
  font: 0.875rem/1.5 Inter, system-ui, sans-serif;
  overflow-wrap: anywhere;
}
h1, .heading h2 { font-size: 1.5rem; line-height: 1.25; letter-spacing: -0.02em; }
h1, h2, h3 { font-weight: 600; }
h2, h3 { font-size: 0.875rem; }
ul, ol { list-style: none; padding: 0; }
a { color: var(--accent); text-underline-offset: 3px; }
code, pre, textarea { font: 0.78rem/1.65 var(--mono); }
pre { white-space: pre-wrap; }
:focus-visible { outline: 2px solid var(--accent); outline-offset: 2px; }
main:focus-visible { outline: none; }
.quiet { color: var(--quiet); }
.unseen, .skip:not(:focus) {
  position: absolute;
  width: 1px;
  height: 1px;
  overflow: hidden;
  clip-path: inset(50%);
}
.skip:focus { position: absolute; z-index: 2; margin: 8px; padding: 8px 12px; background: var(--card); }

.top { background: var(--card); border-bottom: 1px solid var(--line); }
.bar, main { max-width: 1200px; margin: 0 auto; padding: 11px 24px; }
.bar { display: flex; flex-wrap: wrap; align-items: center; gap: 10px; }
.bar .field { flex: 0 1 280px; margin-left: auto; }
.whereabouts { border-top: 1px solid var(--line); color: var(--quiet); font-size: 0.8125rem; }
.whereabouts .bar { gap: 0 10px; padding-block: 4px; }
.whereabouts:is(.red, .green, .blue) { color: #fff; }
.whereabouts.red { background: #b91c3c; }
.whereabouts.green { background: #08704f; }
.whereabouts.blue { background: #1d4ed8; }
.whereabouts.yellow { background: #fbbf24; color: #151a29; }
.brand {
  display: flex;
  align-items: center;
  gap: 6px;
  color: inherit;
  font-size: 1rem;
  font-weight: 700;
  text-decoration: none;
}
.brand .quiet { font-weight: 400; }
.logo { display: flex; margin-right: 4px; padding: 6px; border-radius: 8px; background: #4f46e5; color: #fff; }

main { padding-block: 28px 64px; }
.crumbs { display: flex; flex-wrap: wrap; gap: 8px; margin: -6px 0 4px; }
.crumbs a { color: var(--quiet); text-decoration: none; }
.crumbs a:first-child::before { content: "←" / ""; margin-right: 6px; }
.crumbs a:hover { color: var(--accent); }
.crumbs a:not(:last-child)::after { content: "/" / ""; margin-left: 8px; color: var(--edge); }
.heading {
  display: flex;
  flex-wrap: wrap;
  align-items: center;
  justify-content: space-between;
  gap: 12px;
  margin-bottom: 20px;
}
.meta { display: flex; flex-wrap: wrap; align-items: center; gap: 4px 10px; }
.columns { display: grid; grid-template-columns: minmax(0, 3fr) minmax(0, 2fr); gap: 0 16px; }

#loading:not(:empty) {
  position: fixed;
  inset: 0 0 auto;
  height: 3px;
  overflow: hidden;
  background: linear-gradient(90deg, transparent, var(--accent), transparent) -100% 0 / 50% no-repeat;
  color: transparent;
  animation: sweep 1s linear infinite;
}
body:has(#loading:not(:empty)) main { opacity: 0.6; cursor: progress; transition: opacity 0.2s 0.3s; }
@keyframes sweep { to { background-position: 200% 0; } }
@media (prefers-reduced-motion: reduce) {
  #loading:not(:empty) { animation: none; background: var(--accent); }
}

@media (max-width: 860px) {
  .columns { display: block; }
}
@media (max-width: 680px) {
  :root { --pad: 14px; }
  .bar, main { padding-inline: 14px; }
  .bar .field { order: 1; flex-basis: 100%; }
  .top > .bar { column-gap: 2px; }
  .brand { margin-right: auto; }
  .brand .quiet { display: none; }
  h1, .heading h2 { font-size: 1.25rem; }
}
`;
