# Alerts on the metrics of `monitor`. Add this file to `rule_files` of Prometheus.
groups:
  - name: bq
    rules:
      - alert: MessagesGivenUp
        expr: sum by (queue) (increase(bq_settlements_total{settlement=~"deadLettered|dropped"}[15m])) > 0
        annotations:
          summary: Messages of {{ $labels.queue }} were dead-lettered or dropped

      # A few retries are no incident: a quarter of the attempts must fail, and ten at least.
      - alert: QueueFailing
        expr: |
          sum by (queue) (increase(bq_deliveries_total{outcome="failed"}[5m])) >= 10
            >= 0.25 * sum by (queue) (increase(bq_deliveries_total{outcome=~"handled|failed"}[5m]))
        for: 5m
        annotations:
          summary: The handlers of {{ $labels.queue }} fail

      # A worker sees only its own share of the work, so its age can be too high. The second line
      # checks it: all workers together have taken fewer messages than waited 15 minutes ago.
      - alert: MessagesWaitTooLong
        expr: |
          max by (queue) (bq_backlog_age_seconds) > 900
            unless max by (queue) (bq_queue_depth{state="ready"} offset 15m) <= sum by (queue) (increase(bq_deliveries_total[15m]))
            unless on (queue) bq_paused{reason="manual"}
        for: 5m
        annotations:
          summary: Messages of {{ $labels.queue }} have waited for {{ $value | humanizeDuration }}

      # A rolling deploy of up to 20 minutes stays quiet. Keep the 10 minutes above unknownUrnReleaseDelayMs.
      # onUnknownUrn: "delete" counts no settlement, so the second line leaves out URNs that a worker ignores on purpose.
      # If they are fewer than the retries of their queue, it cannot tell them apart, and fires.
      - alert: UrnHasNoHandler
        expr: |
          sum by (queue) (increase(bq_deliveries_total{outcome="unknown_urn"}[10m])) > 0
            <= 2 * sum by (queue) (increase(bq_settlements_total[10m]))
        for: 30m
        annotations:
          summary: Messages of {{ $labels.queue }} find no handler; the log names their URN

      # Without the Manage right, a count on Service Bus ends at 1,001, so it cannot grow.
      - alert: QueueFallsBehind
        expr: max by (queue) (bq_queue_depth{state="ready"} > 1000 and deriv(bq_queue_depth{state="ready"}[10m]) > 0 or bq_queue_depth{state="ready"} == 1001)
        for: 15m
        annotations:
          summary: The backlog of {{ $labels.queue }} is large and grows

      # Keep the 300 seconds above your longest handler. The excluded reasons are waits that you asked for.
      - alert: QueueStalled
        expr: max by (queue, reason) (bq_stalled_seconds{reason!~"manual|batch|rateLimit"}) > 300
        annotations:
          summary: Messages of {{ $labels.queue }} wait, and a worker starts none

      # Dead workers report nothing, so this looks for the queues that had a worker within the last day.
      # An open breaker makes bq_ok 0 for its whole process, which still lives.
      - alert: QueueHasNoWorker
        expr: |
          group by (queue) (last_over_time(bq_in_flight[1d]))
            unless on (queue) (bq_in_flight and ignoring (queue) bq_ok == 1)
            unless on (queue) (bq_in_flight and ignoring (queue, reason) (bq_paused{reason="circuitOpen"} and ignoring (queue, reason) bq_connected == 1))
        for: 5m
        annotations:
          summary: No healthy worker serves {{ $labels.queue }}

      # Four restarts in half an hour, of a process or of its threads.
      - alert: WorkerCrashLoop
        expr: changes(bq_start_time_seconds[30m]) >= 4 or increase(bq_thread_deaths_total[30m]) >= 4
        annotations:
          summary: "{{ $labels.instance }} restarts again and again"

      # Needs monitor(bq, { relays }). The second line finds a job whose relays have all died within the last day.
      - alert: OutboxRelayDown
        expr: |
          group by (job) (bq_outbox_up == 0)
            or (group by (job) (last_over_time(bq_outbox_up[1d])) unless on (job) bq_outbox_up)
        for: 5m
        annotations:
          summary: An outbox relay of {{ $labels.job }} is dead, or cannot reach its database

      - alert: OutboxFallsBehind
        expr: max by (table) (bq_outbox_age_seconds) > 300
        for: 5m
        annotations:
          summary: Rows of {{ $labels.table }} have waited for {{ $value | humanizeDuration }}

      - alert: OutboxRowsParked
        expr: max by (table) (bq_outbox_rows{state="parked"}) > 0
        annotations:
          summary: The relay has given up rows of {{ $labels.table }}

      # Nobody releases them, or the broker refuses them.
      - alert: TimersOverdue
        expr: max by (queue) (max_over_time(bq_timer_overdue_seconds[5m])) > 300
        annotations:
          summary: Timers of {{ $labels.queue }} are overdue

      # No running instance declares it. 'bq doctor' gives its name.
      - alert: ScheduleLate
        expr: max by (queue) (max_over_time(bq_schedule_late_seconds[5m])) > 300
        annotations:
          summary: A schedule of {{ $labels.queue }} has stopped

      - alert: NoWorkerWorks
        expr: max(bq_ok) == 0 or absent(bq_ok)
        for: 5m
        annotations:
          summary: The broker or a dependency is down, or no worker runs
