/**
 * Answers with the status of a job.
 *
 * @module
 */

import { getClient } from "../../../../queue.ts";

export async function GET(
  _request: Request,
  { params }: { params: Promise<{ id: string }> },
): Promise<Response> {
  // Whoever knows an id sees its job, so check here that it belongs to the user.
  const { id } = await params;
  const status = await getClient().jobs.status(id);
  return status === undefined ? new Response(null, { status: 404 }) : Response.json(status);
}
