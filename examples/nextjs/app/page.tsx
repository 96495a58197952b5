/**
 * The home page: a form, and the server action that starts a report job when the form is submitted.
 *
 * @module
 */

import { redirect } from "next/navigation";
import type { ReactNode } from "react";
import { getClient, REPORT } from "../queue.ts";

const MAX_PAGES = 1_000;

async function startReport(form: FormData): Promise<void> {
  "use server";
  const email = form.get("email");
  const pages = Number(form.get("pages"));
  if (typeof email !== "string" || !Number.isInteger(pages) || pages < 1 || pages > MAX_PAGES) {
    throw new Error(`Cannot start a report: it needs an address and 1 to ${MAX_PAGES} pages`);
  }
  const id = await getClient().jobs.publish(REPORT, { email, pages }, { timeoutMs: 10_000 });
  redirect(`/reports/${id}`);
}

export default function Home(): ReactNode {
  return (
    <form action={startReport}>
      <p>
        <label>
          E-mail <input name="email" type="email" required />
        </label>
      </p>
      <p>
        <label>
          Pages
          <input name="pages" type="number" min={1} max={MAX_PAGES} defaultValue={10} required />
        </label>
      </p>
      <button type="submit">Send the report</button>
    </form>
  );
}
