CREATE TABLE "babelqueue_companion_rates" (name TEXT NOT NULL PRIMARY KEY, starts TEXT NOT NULL, paused_until BIGINT NOT NULL, expires_at BIGINT NOT NULL, revision VARCHAR(36) NOT NULL);
CREATE INDEX "babelqueue_companion_rates_idx" ON "babelqueue_companion_rates" (expires_at);
INSERT INTO babelqueue_companion_rates (name, starts, paused_until, expires_at, revision) VALUES ('memory:parcels/10000000000000', '[[11799157807286,1],[15,1]]', 0, 11799157808000, '263d8103-40f2-41aa-baf5-50ef1d22e983');
