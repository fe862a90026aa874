import java.time.Duration;
import java.util.Base64;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** ReadTopic SERVER TOPIC: prints a line for each record, with key, value, and the name and value of each header in base64. */
public class ReadTopic {
    public static void main(String[] arguments) {
        Map<String, Object> config = Map.of("bootstrap.servers", arguments[0]);
        try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            var partitions = consumer.partitionsFor(arguments[1]).stream().map(it -> new TopicPartition(it.topic(), it.partition())).toList();
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            var ends = consumer.endOffsets(partitions);
            var base64 = Base64.getEncoder();
            while (partitions.stream().anyMatch(it -> consumer.position(it) < ends.get(it))) {
                var lines = new StringBuilder();
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    lines.append(base64.encodeToString(record.key())).append(',').append(base64.encodeToString(record.value()));
                    for (var header : record.headers()) {
                        lines.append(',').append(base64.encodeToString(header.key().getBytes(java.nio.charset.StandardCharsets.UTF_8)));
                        lines.append(',').append(base64.encodeToString(header.value()));
                    }
                    lines.append('\n');
                }
                System.out.print(lines);
            }
        }
    }
}
