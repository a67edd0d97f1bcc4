// Runs Debezium's engine with the properties of a file, and prints each event before its offset is stored.

import io.debezium.engine.ChangeEvent;
import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.io.FileReader;
import java.util.Properties;

public class Reader {
    public static void main(String[] arguments) throws Exception {
        Properties properties = new Properties();
        properties.load(new FileReader(arguments[0]));
        DebeziumEngine.ChangeConsumer<ChangeEvent<String, String>> consumer = (events, committer) -> {
            for (ChangeEvent<String, String> event : events) {
                System.out.println("event " + event.value());
                System.out.flush();
                committer.markProcessed(event);
            }
            committer.markBatchFinished();
        };
        DebeziumEngine.CompletionCallback ended = (isGood, message, error) -> {
            System.err.println(message);
            if (error != null) {
                error.printStackTrace();
            }
            Runtime.getRuntime().halt(1);
        };
        DebeziumEngine.create(Json.class).using(properties).using(ended).notifying(consumer).build().run();
    }
}
