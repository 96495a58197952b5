# Alerts on the metrics of the inspector and of `monitor`. Add this file to `rule_files` of Prometheus.
#
# The labels cluster, namespace, env and environment keep staging apart from production. A label that you lack does no harm.
# If yours has another name, put that in the place of one of them, everywhere in this file.
groups:
  # These need /metrics of the inspector or of 'bq serve', and are quiet without it.
  - name: bq-inspector
    rules:
      # The alert has no label for the condition, so that its ten minutes go on when one problem replaces another.
      # Workers of other SDKs are invisible, so noWorker alone proves nothing. Where the broker gives an age, fallingBehind
      # follows it. Elsewhere it counts when the queue has been neither empty nor shorter for 15 minutes.
      # The same holds without a companion, where the status of such a queue is unknown.
      # Without a companion, only the worker itself knows of its manual pause.
      # A pause that a handler asks for counts once it is a stall or a backlog. A shrinking backlog gets ten minutes more.
      # A backlog that a rateLimit causes does not count if the workers use a companion, but it does fire MessagesWaitTooLong.
      - alert: QueueHasProblem
        expr: |
          group by (cluster, namespace, env, environment, queue) (
            max_over_time(bq_inspector_problem{condition!~"noWorker|fallingBehind|paused"}[2m])
            or (
              max_over_time(bq_inspector_problem{condition="paused"}[2m])
                unless on (cluster, namespace, env, environment, queue) max_over_time(bq_paused{reason="retryAfter"}[5m])
            )
            or (
              max_over_time(bq_inspector_problem{condition="fallingBehind"}[2m])
                unless on (cluster, namespace, env, environment, queue) bq_paused{reason="manual"}
                unless on (cluster, namespace, env, environment, queue) (
                  delta(bq_inspector_depth{state="ready"}[5m]) < 0
                    unless on (cluster, namespace, env, environment, queue) max_over_time(bq_inspector_problem{condition="fallingBehind"}[2m] offset 10m)
                )
            )
            or (
              (
                max_over_time(bq_inspector_problem{condition="noWorker"}[2m])
                  or (bq_inspector_depth{state="ready"} and ignoring (state) bq_inspector_status{state="unknown"})
              )
                unless on (cluster, namespace, env, environment, queue) bq_inspector_age_seconds
                unless on (cluster, namespace, env, environment, queue) min_over_time(bq_inspector_depth{state="ready"}[15m]) == 0
                unless on (cluster, namespace, env, environment, queue) resets(bq_inspector_depth{state="ready"}[15m]) > 0
                unless on (cluster, namespace, env, environment, queue) bq_inspector_status{state="paused"}
                unless on (cluster, namespace, env, environment, queue) bq_paused{reason="manual"}
            )
          )
        for: 10m
        annotations:
          summary: >-
            {{ $labels.queue }}:
            {{- $same := "" }}
            {{- range $name, $text := $labels }}{{ $same = printf "%s%s=%q," $same $name $text }}{{ end }}
            {{- $found := printf "group by (label) (max_over_time(bq_inspector_problem{%s}[2m]))" $same | query }}
            {{- range $at, $one := sortByLabel "label" $found }}{{ if $at }},{{ end }} {{ $one.Labels.label }}{{ else }} its backlog never shrinks{{ end }}
          description: The inspector and 'bq stats' give the reason and the cure.

      # While this fires, QueueHasProblem cannot. It looks for the jobs that had an inspector within the last day.
      - alert: InspectorDown
        expr: |
          group by (cluster, namespace, env, environment, job) (bq_inspector_up == 0)
            or (
              group by (cluster, namespace, env, environment, job) (last_over_time(bq_inspector_up[1d]))
                unless on (cluster, namespace, env, environment, job) bq_inspector_up
            )
        for: 5m
        annotations:
          summary: The inspector of {{ $labels.job }} is gone, or cannot count the queues of its broker

  # These need /metrics of `monitor`. CompanionDown also works with the inspector alone.
  - name: bq
    rules:
      # A young process counts from 0, because it may have given up a message before its first scrape.
      - alert: MessagesGivenUp
        expr: |
          sum by (cluster, namespace, env, environment, queue) (
            (bq_settlements_total{settlement=~"deadLettered|dropped"} and ignoring (queue, settlement) (bq_start_time_seconds > time() - 900))
              or increase(bq_settlements_total{settlement=~"deadLettered|dropped"}[15m])
          ) > 0
        annotations:
          summary: Messages of {{ $labels.queue }} were dead-lettered or dropped

      # The worker keeps such messages and stays ready, so no other rule shows this.
      - alert: WritesRefused
        expr: sum by (cluster, namespace, env, environment, queue) (increase(bq_problems_total{problem="writeFailed"}[5m])) > 0
        for: 10m
        annotations:
          summary: The broker refuses retries or dead letters of {{ $labels.queue }}

      # A few retries are no incident: a quarter of the attempts must fail, and ten at least.
      - alert: QueueFailing
        expr: |
          sum by (cluster, namespace, env, environment, queue) (increase(bq_deliveries_total{outcome="failed"}[5m])) >= 10
            >= 0.25 * sum by (cluster, namespace, env, environment, queue) (increase(bq_deliveries_total{outcome=~"handled|failed"}[5m]))
        for: 5m
        annotations:
          summary: The handlers of {{ $labels.queue }} fail

      # A worker sees only its own share of the work, so its age can be too high. The second line
      # checks it: all workers together have taken fewer messages than waited 15 minutes ago.
      - alert: MessagesWaitTooLong
        expr: |
          max by (cluster, namespace, env, environment, queue) (bq_backlog_age_seconds) > 900
            unless max by (cluster, namespace, env, environment, queue) (bq_queue_depth{state="ready"} offset 15m) <= sum by (cluster, namespace, env, environment, queue) (increase(bq_deliveries_total[15m]))
            unless on (cluster, namespace, env, environment, queue) bq_paused{reason="manual"}
        for: 5m
        annotations:
          summary: Messages of {{ $labels.queue }} have waited for {{ $value | humanizeDuration }}

      # A rolling deploy of up to 20 minutes stays quiet. Keep the 10 minutes above unknownUrnReleaseDelayMs.
      # onUnknownUrn: "delete" counts no settlement, so the second line leaves out URNs that a worker ignores on purpose.
      # If they are fewer than the retries of their queue, it cannot tell them apart, and fires.
      - alert: UrnHasNoHandler
        expr: |
          sum by (cluster, namespace, env, environment, queue) (increase(bq_deliveries_total{outcome="unknown_urn"}[10m])) > 0
            <= 2 * sum by (cluster, namespace, env, environment, queue) (increase(bq_settlements_total[10m]))
        for: 30m
        annotations:
          summary: Messages of {{ $labels.queue }} find no handler; the log names their URN

      # A wait for a rate limit also counts as deferred, but it either calls no handler or keeps the message in the worker.
      # So the first three lines ask for both: a first attempt and a release for nearly every deferral.
      # The last two leave out one message alone, and messages that are put off once, for instance until the morning.
      # It misses deferred messages that have failed before. If the broker does not count delayed messages, one message or one long deferral can fire it.
      - alert: QueueOnlyDefers
        expr: |
          0.9 * sum by (cluster, namespace, env, environment, queue) (increase(bq_deliveries_total{outcome="deferred"}[15m])) > 0
            <= sum by (cluster, namespace, env, environment, queue) (increase(bq_queue_time_seconds_count[15m]))
            <= sum by (cluster, namespace, env, environment, queue) (increase(bq_settlements_total{settlement="released"}[15m]))
            unless on (cluster, namespace, env, environment, queue) increase(bq_deliveries_total{outcome="handled"}[15m]) > 0
            unless on (cluster, namespace, env, environment, queue) max_over_time(bq_paused{reason="retryAfter"}[15m])
            unless on (cluster, namespace, env, environment, queue) max_over_time(bq_queue_depth{state="delayed"}[15m]) == 1
            unless sum by (cluster, namespace, env, environment, queue) (increase(bq_settlements_total{settlement="released"}[15m]))
              <= 2 * max by (cluster, namespace, env, environment, queue) (delta(bq_queue_depth{state="delayed"}[15m]))
        for: 30m
        annotations:
          summary: The handlers of {{ $labels.queue }} defer every message, and handle none

      # Without the Manage right, a count on Service Bus ends at 1,001, so it cannot grow.
      - alert: QueueFallsBehind
        expr: max by (cluster, namespace, env, environment, queue) (bq_queue_depth{state="ready"} > 1000 and deriv(bq_queue_depth{state="ready"}[10m]) > 0 or bq_queue_depth{state="ready"} == 1001)
        for: 15m
        annotations:
          summary: The backlog of {{ $labels.queue }} is large and grows

      # Keep the 300 seconds above your longest handler. The excluded reasons are waits that you asked for.
      - alert: QueueStalled
        expr: max by (cluster, namespace, env, environment, queue, reason) (bq_stalled_seconds{reason!~"manual|batch|rateLimit|priority|sharedConcurrency"}) > 300
        annotations:
          summary: Messages of {{ $labels.queue }} wait, and a worker starts none

      # Dead workers report nothing, so this looks for the queues that had a worker within the last day.
      # An open breaker makes bq_ok 0 for its whole process, which still lives.
      - alert: QueueHasNoWorker
        expr: |
          group by (cluster, namespace, env, environment, queue) (last_over_time(bq_in_flight[1d]))
            unless on (cluster, namespace, env, environment, queue) (bq_in_flight and ignoring (queue) bq_ok == 1)
            unless on (cluster, namespace, env, environment, queue) (bq_in_flight and ignoring (queue, reason) (bq_paused{reason="circuitOpen"} and ignoring (queue, reason) bq_connected == 1))
        for: 5m
        annotations:
          summary: No healthy worker serves {{ $labels.queue }}

      # Four restarts in half an hour, of a process or of its threads.
      # It sees only processes that live long enough to be scraped, and restart with the same instance label.
      # Exclude workers that you deliberately restart that often.
      - alert: WorkerCrashLoop
        expr: changes(bq_start_time_seconds[30m]) >= 4 or increase(bq_thread_deaths_total[30m]) >= 4
        annotations:
          summary: "{{ $labels.instance }} restarts again and again"

      # Needs monitor(bq, { relays }). The second line finds a job whose relays have all died within the last day.
      - alert: OutboxRelayDown
        expr: |
          group by (cluster, namespace, env, environment, job) (bq_outbox_up == 0)
            or (group by (cluster, namespace, env, environment, job) (last_over_time(bq_outbox_up[1d])) unless on (cluster, namespace, env, environment, job) bq_outbox_up)
        for: 5m
        annotations:
          summary: An outbox relay of {{ $labels.job }} is dead, or cannot reach its database

      - alert: OutboxFallsBehind
        expr: max by (cluster, namespace, env, environment, table) (bq_outbox_age_seconds) > 300
        for: 5m
        annotations:
          summary: Rows of {{ $labels.table }} have waited for {{ $value | humanizeDuration }}

      - alert: OutboxRowsParked
        expr: max by (cluster, namespace, env, environment, table) (bq_outbox_rows{state="parked"}) > 0
        annotations:
          summary: The relay has given up rows of {{ $labels.table }}

      # Nobody releases them, or the broker refuses them.
      - alert: TimersOverdue
        expr: max by (cluster, namespace, env, environment, queue) (max_over_time(bq_timer_overdue_seconds[5m])) > 300
        annotations:
          summary: Timers of {{ $labels.queue }} are overdue

      # No running instance declares it. 'bq doctor' gives its name.
      - alert: ScheduleLate
        expr: max by (cluster, namespace, env, environment, queue) (max_over_time(bq_schedule_late_seconds[5m])) > 300
        annotations:
          summary: A schedule of {{ $labels.queue }} has stopped

      # A process that only publishes keeps the result of its last call, however old. So it counts only if no other disagrees.
      - alert: CompanionDown
        expr: |
          group by (cluster, namespace, env, environment, job) (
            bq_inspector_companion_up == 0
            or (bq_companion_up == 0 and ignoring (queue) bq_in_flight)
            or (bq_companion_up == 0 unless on (cluster, namespace, env, environment) (bq_companion_up == 1 or bq_inspector_companion_up == 1))
          )
        for: 5m
        annotations:
          summary: The companion fails for {{ $labels.job }}, so timers, schedules and jobs wait

      # One failure keeps the condition true for five minutes, so it never fires alone.
      - alert: PublishesFail
        expr: sum by (cluster, namespace, env, environment, queue) (increase(bq_publish_failures_total[5m])) > 0
        for: 10m
        annotations:
          summary: Publishes to {{ $labels.queue }} keep failing

      # The first line also finds an environment whose processes have all died within the last day.
      - alert: NoWorkerWorks
        expr: |
          (group by (cluster, namespace, env, environment) (last_over_time(bq_ok[1d])) unless on (cluster, namespace, env, environment) bq_ok == 1)
            or (absent_over_time(bq_ok[1d]) unless on () bq_inspector_up)
        for: 5m
        annotations:
          summary: The broker or a dependency is down, or no worker runs
