# Sourced by test/clients/run. Runs the programs of Apache Kafka that need transactions, compacted topics and groups.
# They are killed while the broker restarts, and kcat checks their output.
# shellcheck shell=bash disable=SC2154

# until_true SECONDS COMMAND...: retries the command until it succeeds, and fails after SECONDS.
until_true() { local end=$((SECONDS + $1)); shift; until "$@"; do [ $SECONDS -lt $end ] || return 1; sleep 0.2; done; }
has_lines() { [ "$(sort -u "$1" 2>/dev/null | grep -c '^record-')" -ge "$2" ]; }
# committed TOPIC [BOOTSTRAP]: the values of all committed records
committed() { timeout 60 kcat -b "${2:-$b}" -C -t "$1" -o beginning -e -q -X isolation.level=read_committed; }
# once FILE N: verifies that FILE has record-1 to record-N, each exactly once.
once() {
  seq -f 'record-%.0f' "$2" | sort >"$1.expected"
  sort "$1" | diff "$1.expected" - >"$1.diff" && return
  echo "FAILED: $(grep -c '^<' "$1.diff") of $2 records missing, $(grep -c '^>' "$1.diff") duplicated or unexpected"
  return 1
}

# Kafka Connect: two workers copy the lines of a file through a topic into another file. The worker of the source is
# killed while the broker restarts. The topic must have each line exactly once (exactly.once.source.support), and the
# second file at least once.
client_connect() {
  local dir=$work/connect w status killed; mkdir "$dir"; : >"$dir/in"
  local -A worker=() rest=()
  start_worker() {
    TEST_KAFKA_JAVA_OPTS="-XX:TieredStopAtLevel=1" "$launcher" tool connect-distributed "$dir/worker$1.properties" \
      >>"$dir/worker$1.log" 2>&1 & worker[$1]=$!
  }
  for w in 1 2; do
    rest[$w]=127.0.0.1:$(reserve_ports 1) || return 1
    cat >"$dir/worker$w.properties" <<P
bootstrap.servers=$b
group.id=connect-workers
listeners=http://${rest[$w]}
exactly.once.source.support=enabled
config.storage.topic=connect-configs
offset.storage.topic=connect-offsets
status.storage.topic=connect-status
config.storage.replication.factor=-1
offset.storage.replication.factor=-1
status.storage.replication.factor=-1
offset.flush.interval.ms=500
session.timeout.ms=6000
heartbeat.interval.ms=1000
scheduled.rebalance.max.delay.ms=1000
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
plugin.discovery=service_load
P
    start_worker $w
  done
  run_pipeline() {
    connector source "{\"connector.class\": \"FileStreamSource\", \"exactly.once.support\": \"required\", \
      \"file\": \"$dir/in\", \"topic\": \"connect-topic\"}" &&
      connector sink "{\"connector.class\": \"FileStreamSink\", \"file\": \"$dir/out\", \"topics\": \"connect-topic\", \
        \"consumer.override.auto.offset.reset\": \"earliest\"}" &&
      echo record-1 >>"$dir/in" && until_true 60 has_lines "$dir/out" 1 ||
        { echo "FAILED: no record arrives"; return 1; }
    (paced "$records" "$dir/half" | tail -n +2 >>"$dir/in") &
    until [ -e "$dir/half" ]; do sleep 0.1; done
    status=$(curl -sf "http://${rest[1]}/connectors/source/status")
    killed=1; [[ $status != *'"tasks":'*"${rest[2]}"* ]] || killed=2
    kill -KILL "${worker[$killed]}"
    restart_at "$dir/half"
    start_worker $killed
    until_true 120 has_lines "$dir/out" "$records" || { echo "FAILED: $(sort -u "$dir/out" |
      wc -l) of $records lines arrived"; return 1; }
    committed connect-topic >"$dir/topic"
    once "$dir/topic" "$records" && check "$dir/out"
  }
  connector() {
    until_true 60 curl -sf -o /dev/null -X PUT -H 'Content-Type: application/json' \
      -d "$2" "http://${rest[1]}/connectors/$1/config"
  }
  run_pipeline; status=$?
  kill -KILL "${worker[@]}"; wait "${worker[@]}"
  return $status
}

# Kafka's transactional message copier must copy each record exactly once, although it is killed repeatedly and the
# broker restarts.
client_copier() {
  local n=$((records * 10)) log=$work/copier.log c before
  seq -f 'record-%.0f' $n | kcat -b "$b" -P -t copier-in
  start_copier() { "$launcher" tool txn-copier --broker-list "$b" --input-topic copier-in --input-partition 0 \
    --output-topic copier-out --consumer-group copier --transactional-id copier \
    --transaction-size 10 --transaction-timeout 5000 --enable-random-aborts \
      --use-group-metadata >"$log" 2>>"$log.err" & c=$!; }
  copies() { ! kill -0 $c || grep -q '"totalProcessed":[1-9]' "$log"; }
  for _ in 1 2 3; do start_copier; until_true 60 copies; kill -KILL $c; wait $c; done
  start_copier; until_true 60 copies; : >"$work/copier.half"; restart_at "$work/copier.half"
  wait $c || { start_copier; wait $c; } || { echo "FAILED: exit code $?"; tail -n 5 "$log.err"; return 1; }
  committed copier-out >"$work/copier.out"
  once "$work/copier.out" $n && echo "ok ($n copied, each once)"
}

# Kafka's transaction tools must find a transaction that stays open across a restart of the broker. A read_committed
# consumer must not read past it until the tool aborts it.
client_transactions() {
  local dir=$work/transactions t=transactions-topic writer failed=; mkdir "$dir"
  tool() { local name=$1; shift; timeout 60 "$launcher" tool "$name" --bootstrap-server "$b" "$@" 2>>"$dir/err"; }
  # expect [!] PATTERN COMMAND...: verifies that the command prints a matching line or, with !, that it prints none.
  expect() {
    local not= pattern; [ "$1" != ! ] || { not=1; shift; }
    pattern=$1; shift; "$@" >"$dir/output"
    if grep -Eq "$pattern" "$dir/output"; then [ -z "$not" ]; else [ -n "$not" ]; fi ||
      failed="$failed; $* printed '$(head -c 300 "$dir/output")'"
  }
  read_as() {
    tool console-consumer --topic $t --from-beginning --isolation-level "$1" --max-messages "$2" --timeout-ms 20000 |
      tr '\n' ' '
  }
  echo record-1 | tool console-producer --topic $t >/dev/null
  "$launcher" tool producer-perf --topic $t --num-records 1000000 --record-size 8 --throughput 5 \
    --transactional-id writer --transaction-duration-ms 600000 \
    --producer-props "bootstrap.servers=$b" transaction.timeout.ms=600000 linger.ms=0 >>"$dir/err" 2>&1 & writer=$!
  timeout 60 kcat -b "$b" -C -t $t -o beginning -c 2 -q -X isolation.level=read_uncommitted >/dev/null ||
    failed="; the transaction does not start"
  kill -KILL $writer; wait $writer
  : >"$dir/half"; restart_at "$dir/half"
  expect '^writer\s.*\sOngoing' tool transactions list
  expect "\sOngoing\s.*\s$t-0\s*$" tool transactions describe --transactional-id writer
  expect '^[0-9]+\s+[0-9]+\s.*\s1\s*$' tool transactions describe-producers --topic $t --partition 0
  # The transaction is not hanging, because its coordinator knows it.
  expect ! "$t" tool transactions find-hanging --topic $t --max-transaction-timeout 0
  echo record-3 | tool console-producer --topic $t >/dev/null
  expect '^record-1 [^ ]+ $' read_as read_uncommitted 2
  expect '^record-1$' committed $t
  expect ! . tool transactions abort --topic $t --partition 0 --start-offset 1
  expect '^record-1 record-3 $' read_as read_committed 2
  [ -z "$failed" ] && echo "ok (found, described and aborted)" ||
    { echo "FAILED$failed"; tail -n 5 "$dir/err"; return 1; }
}

# MirrorMaker 2 replicates one topic in each direction between Apache Kafka and the broker, which restarts meanwhile.
# Records, topic configurations and group offsets must arrive.
client_mirror() {
  local dir=$work/mirror other port mirror status; mkdir "$dir"
  port=$(reserve_ports 2) || return 1
  other=127.0.0.1:$port
  "$launcher" start "$dir/kafka" --port "$port" --controller-port $((port + 1)) >/dev/null || return 1
  cat >"$dir/mirror.properties" <<P
clusters=far, near
far.bootstrap.servers=$other
near.bootstrap.servers=$b
far->near.enabled=true
near->far.enabled=true
far->near.topics=there
near->far.topics=back
groups=readers
sync.group.offsets.enabled=true
sync.group.offsets.interval.seconds=1
emit.checkpoints.interval.seconds=1
refresh.topics.interval.seconds=2
refresh.groups.interval.seconds=2
sync.topic.configs.interval.seconds=2
offset.lag.max=0
offset.flush.interval.ms=500
replication.factor=-1
heartbeats.topic.replication.factor=-1
checkpoints.topic.replication.factor=-1
offset-syncs.topic.replication.factor=-1
config.storage.replication.factor=-1
offset.storage.replication.factor=-1
status.storage.replication.factor=-1
P
  create() {
    "$launcher" tool topics --bootstrap-server "$1" --create --topic "$2" --config retention.ms=86400001 \
      --config max.message.bytes=1000001 >/dev/null
  }
  arrived() { committed "$2" "$1" >"$dir/$2" 2>/dev/null; has_lines "$dir/$2" "$records"; }
  settings() {
    "$launcher" tool topics --bootstrap-server "$1" --describe --topic "$2" | grep 'retention.ms=86400001' |
      grep -q 'max.message.bytes=1000001'
  }
  # GROUP TOPIC PARTITION CURRENT-OFFSET LOG-END-OFFSET LAG
  offsets() {
    "$launcher" tool groups --bootstrap-server "$1" --describe --group readers 2>/dev/null |
      awk -v t="$2" '$2 == t && $4 > 0 && $6 == 0 { ok = 1 } END { exit !ok }'
  }
  compare() { # compare BOOTSTRAP TOPIC: of the copy
    until_true 120 arrived "$1" "$2" || { echo "FAILED: $(sort -u "$dir/$2" |
      wc -l) of $records records in $2"; return 1; }
    until_true 60 settings "$1" "$2" || { echo "FAILED: $2 lacks the settings"; return 1; }
    until_true 60 offsets "$1" "$2" || { echo "FAILED: $2 lacks the offsets of the group"; return 1; }
  }
  create "$other" there && create "$b" back || return 1
  "$launcher" tool mirror-maker "$dir/mirror.properties" >"$dir/log" 2>&1 & mirror=$!
  paced "$records" "$dir/half.there" | kcat -b "$other" -P -t there -X linger.ms=0 &
  paced "$records" "$dir/half" | kcat -b "$b" -E -P -t back -X linger.ms=0 -X enable.idempotence=true 2>/dev/null &
  restart_at "$dir/half"
  for t in "$other there" "$b back"; do
    # shellcheck disable=SC2086
    set -- $t; timeout 60 kcat -b "$1" -G readers -X auto.offset.reset=earliest -c "$records" -q "$2" >/dev/null 2>&1
  done
  compare "$b" far.there && compare "$other" near.back && echo "ok ($records records each way, settings, offsets)"
  status=$?
  kill -KILL $mirror; wait $mirror; "$launcher" kill "$dir/kafka"
  return $status
}
