/**
 * Shows a report's progress by polling `status/route.ts`, until the job finishes or is not found.
 *
 * @module
 */

"use client";

import type { JobStatus } from "@bq/core/jobs";
import { useParams } from "next/navigation";
import { type ReactNode, useEffect, useState } from "react";

const POLL_MS = 500;
const FINAL_STATES = ["done", "failed", "cancelled"];

export default function Report(): ReactNode {
  const { id } = useParams<{ id: string }>();
  const [status, setStatus] = useState<JobStatus<string, number>>();
  const [isUnknown, setUnknown] = useState(false);
  const hasEnded = isUnknown || FINAL_STATES.includes(status?.state ?? "");

  useEffect(() => {
    let isWatching = !hasEnded;

    async function refresh(): Promise<void> {
      const response = await fetch(`/reports/${id}/status`);
      if (response.ok) setStatus(await response.json());
      setUnknown(response.status === 404);
    }

    async function watch(): Promise<void> {
      while (isWatching) {
        await refresh().catch(console.error);
        await new Promise((resolve) => setTimeout(resolve, POLL_MS));
      }
    }

    void watch();
    return () => {
      isWatching = false;
    };
  }, [id, hasEnded]);

  if (isUnknown) return <p>This report does not exist, or has expired.</p>;
  return (
    <>
      <progress aria-label="Progress" value={status?.progress ?? 0} />
      <p role="status">{status?.result ?? status?.state}</p>
    </>
  );
}
