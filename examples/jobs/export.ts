/**
 * Runs an export as a job, and streams its progress to a web page as server-sent events. It needs
 * no broker.
 *
 * Run `deno serve --host 127.0.0.1 examples/jobs/export.ts`, and open http://localhost:8000.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { Hono } from "hono";
import { streamSSE } from "hono/streaming";

const EXPORT = "urn:babel:users:export";
const PAGE = `<!doctype html>
<html lang="en">
<title>Export</title>
<button>Export</button> <progress max="100" value="0"></progress> <output></output>
<script>
  const [button, bar, output] = document.querySelectorAll("button, progress, output");
  button.onclick = async () => {
    const { id } = await (await fetch("/exports", { method: "POST" })).json();
    const events = new EventSource("/exports/" + id);
    events.onmessage = ({ data }) => {
      const { state, progress, result, error } = JSON.parse(data);
      bar.value = progress?.percent ?? 0;
      output.value = result?.url ?? error?.message ?? state;
      if (["done", "failed", "cancelled"].includes(state)) events.close();
    };
  };
</script>`;

// In a real service, use `redis(url)` instead of `memory()`, and run the handler in its own
// process with `runWorker`.
export const bq: BabelQueue = new BabelQueue(memory(), { companion: true });
const jobs = new Jobs(bq);

jobs.handle<{ user: number }>(EXPORT, async ({ user }, ctx) => {
  for (let percent = 10; percent <= 100; percent += 10) {
    await new Promise((resolve) => setTimeout(resolve, 150)); // Simulates writing some rows.
    ctx.signal.throwIfAborted();
    ctx.progress({ percent });
  }
  return { url: `/files/${user}.csv` };
});
void bq.run({ concurrency: 5 });

// `deno serve` stops only its server at a signal, so the worker would keep the process running.
if (import.meta.main && "Deno" in globalThis) {
  Deno.addSignalListener("SIGINT", () => bq.close());
  Deno.addSignalListener("SIGTERM", () => bq.close());
}

const app: Hono = new Hono();

app.get("/", (c) => c.html(PAGE));

app.post("/exports", async (c) => c.json({ id: await jobs.publish(EXPORT, { user: 7 }) }, 202));

// Anyone who knows a job's id can see the job. In a real service, check here who owns it.
app.get("/exports/:id{[0-9a-f-]{36}}", async (c) => {
  const id = c.req.param("id");
  // An error status stops the browser from reconnecting. In an outage, `watch` waits instead.
  const mayExist = await jobs.status(id).then(Boolean, () => true);
  if (!mayExist) return c.notFound();
  return streamSSE(c, async (stream) => {
    // Stop watching the job once the browser has left.
    const left = new AbortController();
    stream.onAbort(() => left.abort());
    // Bun closes a connection after ten idle seconds, and proxies have longer idle timeouts.
    const keepAlive = setInterval(() => stream.write(": keep-alive\n\n"), 5_000);
    try {
      for await (const status of jobs.watch(id, { signal: left.signal })) {
        await stream.writeSSE({ data: JSON.stringify(status) });
      }
    } finally {
      clearInterval(keepAlive);
    }
  });
});

export default app;
