/**
 * Returns a job's status as JSON. The report page polls this route.
 *
 * @module
 */

import { getClient } from "../../../../queue.ts";

export async function GET(
  _request: Request,
  { params }: { params: Promise<{ id: string }> },
): Promise<Response> {
  // Anyone who knows a job's id can see the job. In a real service, check here who owns it.
  const { id } = await params;
  const status = await getClient().jobs.status(id);
  return status === undefined ? new Response(null, { status: 404 }) : Response.json(status);
}
