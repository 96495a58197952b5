// @ts-check
/**
 * Regression cases for the site's search: phrases, and the page that each must find. They are
 * checked during the site build, because the search index exists only then.
 *
 * @module
 */

/** A phrase passes if its page is among this many top hits. */
const TOP_HIT_COUNT = 3;

/** The phrases for each page below `docs/`. They are model-written and model-labelled. */
const PHRASES = {
  "getting-started/frameworks": ["nextjs vercel", "nextjs", "next.js"],
  "getting-started/install": ["nodejs"],
  "getting-started/migrating": ["migrate from bullmq", "pgboss"],
  "guides/companion": ["list active workers"],
  "guides/delays": ["delayed job"],
  "guides/jobs": ["cancel running job", "unique jobs", "parent child jobs", "job progress"],
  "guides/nestjs": ["nestjs"],
  "guides/outbox": ["prisma transaction"],
  "guides/rate-limits": ["rate limit per user"],
  "guides/recipes": ["priority", "fan out", "pub/sub"],
  "guides/retries": ["exponential backoff"],
  "guides/schedules": ["cron timezone"],
  "guides/worker": ["graceful shutdown"],
  "operations/alerts": ["prometheus metrics", "queue latency alert"],
  "operations/backlog": [
    "autoscale workers keda",
    "how many workers",
    "queue length",
    "consumer lag",
  ],
  "operations/cli": ["cli"],
  "operations/dead-letters": [
    "retry all failed jobs",
    "dead letter queue",
    "requeue dlq",
    "reprocess failed messages",
    "edit payload",
  ],
  "operations/find": ["find job by id"],
  "operations/inspector": [
    "dashboard authentication",
    "ui behind nginx",
    "bullboard",
    "management ui",
  ],
  "operations/maintenance": ["pause queue", "purge queue", "obliterate", "clear queue", "shovel"],
  "operations/personal-data": ["right to be forgotten"],
  "operations/production": [
    "k8s liveness probe",
    "zero downtime deploy",
    "json logs",
    "production checklist",
  ],
  "operations/tracing": ["distributed tracing"],
  "operations/troubleshooting": [
    "stalled jobs",
    "jobs stuck in waiting",
    "redis memory growing",
    "connection lost",
    "ECONNREFUSED",
    "connection refused",
    "job ran twice",
    "worker out of memory",
    "lost messages",
  ],
};

/**
 * @param {(phrase: string) => { id: string }[]} search Returns hits, best first. An `id` is a URL.
 * @param {Record<string, string[]>} phrasesByPage
 * @returns {string[]} A message for each phrase that does not find its page.
 */
export function faultsOfSearch(search, phrasesByPage = PHRASES) {
  const misses = [];
  for (const [page, phrases] of Object.entries(phrasesByPage)) {
    for (const phrase of phrases) {
      const urls = search(phrase).slice(0, TOP_HIT_COUNT).map(({ id }) => id);
      if (urls.some((url) => url.includes(`/docs/${page}.html`))) continue;
      const actualHits = urls.join(", ") || "nothing";
      misses.push(`The search for '${phrase}' misses docs/${page}.md, and finds ${actualHits}`);
    }
  }
  return misses;
}
