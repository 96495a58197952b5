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
      - alert: QueueHasNoWorker
        expr: |
          group by (queue) (last_over_time(bq_in_flight[1d]))
            unless on (queue) (bq_in_flight and ignoring (queue) bq_ok == 1)
        for: 5m
        annotations:
          summary: No healthy worker serves {{ $labels.queue }}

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
