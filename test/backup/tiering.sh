# shellcheck shell=bash disable=SC2154
# The part of test/backup/run in which a tiered topic outgrows the disk. It uses the variables and functions of that script.

# read_keys CLIENT COUNT TIME: prints the first COUNT committed keys from TIME on.
read_keys() {
  case $1 in
    franz-go) "$dir/numbered" "$CHRONIKD_BOOTSTRAP" read "$2" "$3" ;;
    java) timeout --foreground 1200 java -Xmx256m -cp "$libs:$dir" Numbered "$CHRONIKD_BOOTSTRAP" "$2" "$3" ;;
    librdkafka)
      timeout --foreground 1200 kcat -C -E -q -b "$CHRONIKD_BOOTSTRAP" -t large -p 0 -o "s@$3" -c "$2" -f '%k\n' \
        -X isolation.level=read_committed -X auto.offset.reset=error
      ;;
  esac 2>>"$dir/$1.log"
}

has_history() { [ -n "$(find "$dir/rclone/bucket/tiered/history" -type f)" ]; }

# restart_node FLAG...: kills the node, and starts it on the same port.
restart_node() {
  kill_node
  port=$((port - 1))
  start_node "$@"
}

# outgrow_disk URL DISK_MIB TOPIC_MIB: the node is killed once under the producer, and once under each consumer.
outgrow_disk() {
  # The timestamps are in the future, because a search by time also finds transaction markers.
  local count=$(($3 * 64)) since=$((($(date +%s) + 86400) * 1000)) client job key libs
  local flags=(disk/data --set "chronik.archive.url=$1")
  libs="$(test/kafka/kafka install)/libs/*"
  javac -proc:none -cp "$libs" -d "$dir" test/backup/Numbered.java
  go build -o "$dir/numbered" ./test/backup/numbered
  mkdir "$dir/disk"
  truncate -s "$2M" "$dir/disk.img"
  mkfs.ext4 -q -m 0 "$dir/disk.img"
  mount -o loop "$dir/disk.img" "$dir/disk"
  start_node "${flags[@]}"
  "$chronik" topic create large --partitions 1 --set remote.storage.enable=true \
    --set "local.retention.bytes=$(($2 * 1048576 / 16))" --set message.timestamp.after.max.ms=172800000
  "$dir/numbered" "$CHRONIKD_BOOTSTRAP" write "$count" "$since" &
  job=$!
  pids=("$job" "${pids[@]}")
  wait_for has_history
  restart_node "${flags[@]}"
  wait "$job"
  echo "$3 MiB were written after $SECONDS s"
  for client in java librdkafka franz-go; do
    # The consumer blocks on its output until the node has been killed, so it cannot finish earlier.
    exec 4< <(read_keys "$client" "$count" "$since")
    read -r key <&4
    restart_node "${flags[@]}"
    { echo "$key" && cat <&4; } | cmp - <(seq 0 $((count - 1)))
    key=$((count / 3))
    read_keys "$client" 2000 $((since + key)) | cmp - <(seq "$key" $((key + 1999)))
    echo "$client has read all committed records, and found one by its time, after $SECONDS s"
  done
  "$chronik" topic describe large
}
