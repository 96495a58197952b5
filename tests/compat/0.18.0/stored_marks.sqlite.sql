CREATE TABLE "babelqueue_idempotency" (message_id TEXT NOT NULL PRIMARY KEY, created_at INTEGER NOT NULL, expires_at INTEGER NULL, claimed_by TEXT NULL);
CREATE INDEX "babelqueue_idempotency_expires_at_idx" ON "babelqueue_idempotency" (expires_at);
INSERT INTO babelqueue_idempotency VALUES ('charged', 1799095807631, NULL, 'done:341911536');
INSERT INTO babelqueue_idempotency VALUES ('plain', 1799095807636, NULL, NULL);
