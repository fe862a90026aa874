#!/usr/bin/env bash
# A node of Apache Kafka on 127.0.0.1, for tests and benchmarks. tests/install puts it into target/tools/kafka.
#   kafka.sh run JARS FOLDER PORT CONTROLLER_PORT    runs it; FOLDER/more.properties may override its config
#   kafka.sh read JARS SERVER TOPIC                  prints all records, as Kafka's own client reads them
# The SCRAM user is connect, with the password s3cret.
set -euo pipefail
jars="$2"
java=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xms64m -Xmx400m -cp "$jars:$jars/*")
[[ -f "$jars/installed" ]] || { echo "Kafka is missing in $jars: run tests/install" >&2 && exit 1; }
case "$1" in
run)
    folder="$3"
    cat >"$folder/server.properties" <<END
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$5
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://127.0.0.1:$4,CONTROLLER://127.0.0.1:$5
advertised.listeners=PLAINTEXT://127.0.0.1:$4
log.dirs=$folder/data
num.partitions=3
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
group.initial.rebalance.delay.ms=0
log.cleaner.enable=false
$(cat "$folder/more.properties" 2>/dev/null)
END
    [[ -d "$folder/data" ]] || "${java[@]}" kafka.tools.StorageTool format --cluster-id AAAAAAAAAAAAAAAAAAAAAg \
        --config "$folder/server.properties" --add-scram 'SCRAM-SHA-512=[name=connect,password=s3cret]'
    exec "${java[@]}" kafka.Kafka "$folder/server.properties"
    ;;
read) exec "${java[@]}" -Dorg.slf4j.simpleLogger.defaultLogLevel=error ReadTopic "$3" "$4" ;;
esac
