// A device that sends readings, receives commands, and reconnects. docs/getting-started/clients.md explains it.

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.io.FileInputStream;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.Arrays;
import java.util.Collections;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.eclipse.paho.mqttv5.client.IMqttToken;
import org.eclipse.paho.mqttv5.client.MqttAsyncClient;
import org.eclipse.paho.mqttv5.client.MqttCallback;
import org.eclipse.paho.mqttv5.client.MqttConnectionOptions;
import org.eclipse.paho.mqttv5.client.MqttDisconnectResponse;
import org.eclipse.paho.mqttv5.client.persist.MemoryPersistence;
import org.eclipse.paho.mqttv5.common.MqttException;
import org.eclipse.paho.mqttv5.common.MqttMessage;
import org.eclipse.paho.mqttv5.common.packet.MqttProperties;

public class Client implements MqttCallback {
    static final String CLIENT_ID = System.getenv("MQTT_CLIENT_ID");
    // Another attempt cannot help: bad client id, bad password, not authorized, banned, session taken over.
    static final Set<Integer> FATAL = Set.of(0x85, 0x86, 0x87, 0x8A, 0x8E);
    static final long TIMEOUT_MS = 60_000;

    // What outlives a connection.
    static long reading = 1; // the oldest reading that the broker has not acknowledged
    static boolean subscribed = false;

    final CountDownLatch ended = new CountDownLatch(1);
    volatile int endCode = 0x80;

    public static void main(String[] arguments) throws Exception {
        var options = new MqttConnectionOptions();
        options.setUserName(System.getenv("MQTT_USER"));
        options.setPassword(System.getenv("MQTT_PASSWORD").getBytes(UTF_8));
        options.setSocketFactory(trusting(System.getenv("MQTT_CA_FILE")).getSocketFactory());
        options.setCleanStart(false);
        options.setSessionExpiryInterval(24 * 3600L);
        options.setKeepAliveInterval(30);

        var addresses = Arrays.asList(System.getenv("MQTT_BROKERS").split(","));
        Collections.shuffle(addresses);
        int longestWait = 1;
        for (int next = 0; ; next = (next + 1) % addresses.size()) {
            long began = System.nanoTime();
            int code = new Client().serve(addresses.get(next), options);
            if (FATAL.contains(code)) {
                System.out.printf("giving up after 0x%02X%n", code);
                System.exit(2);
            }
            if (System.nanoTime() - began > SECONDS.toNanos(60)) longestWait = 1;
            double wait = Math.random() * longestWait;
            System.out.println(String.format("next attempt in %.1f s after 0x%02X", wait, code));
            Thread.sleep((long) (wait * 1000));
            longestWait = Math.min(2 * longestWait, 30);
        }
    }

    /** Serves one connection until it ends, and returns the reason code. */
    int serve(String address, MqttConnectionOptions options) throws MqttException, InterruptedException {
        var client = new MqttAsyncClient("ssl://" + address, CLIENT_ID, new MemoryPersistence());
        client.setCallback(this);
        boolean connected = false;
        try {
            IMqttToken connack = client.connect(options);
            connack.waitForCompletion(TIMEOUT_MS);
            connected = true;
            boolean resumed = connack.getSessionPresent();
            System.out.println("connected to " + address + ", " + (resumed ? "resumed" : "new") + " session");
            if (!resumed) subscribed = false;
            if (!subscribed) {
                int code = answer(client.subscribe("devices/" + CLIENT_ID + "/commands", 1));
                if (code >= 0x80) return code;
                subscribed = true;
                System.out.println("subscribed");
            }
            do {
                System.out.println("sending " + reading);
                byte[] payload = Long.toString(reading).getBytes(UTF_8);
                int code = answer(client.publish("devices/" + CLIENT_ID + "/readings", payload, 1, false));
                if (code >= 0x80) return code;
                System.out.println("acknowledged " + reading++);
            } while (!ended.await(1, SECONDS));
            return endCode;
        } catch (MqttException error) {
            System.out.println(address + ": " + error);
            // Paho's own codes lie outside of the range of MQTT's.
            if (error.getReasonCode() >= 0x80 && error.getReasonCode() <= 0xFF) return error.getReasonCode();
            // A call fails before Paho reports why the broker has closed the connection.
            if (connected) ended.await(10, SECONDS);
            return endCode;
        } finally {
            client.disconnectForcibly(0, 0, false);
            client.close();
        }
    }

    /** Waits for a SUBACK or PUBACK, and returns its reason code. Paho throws nothing if that is a refusal. */
    static int answer(IMqttToken token) throws MqttException {
        token.waitForCompletion(TIMEOUT_MS);
        int[] codes = token.getReasonCodes();
        return codes == null || codes.length == 0 ? 0 : codes[0];
    }

    static SSLContext trusting(String caFile) throws Exception {
        var store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        try (var file = new FileInputStream(caFile)) {
            for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(file)) {
                store.setCertificateEntry("ca" + store.size(), certificate);
            }
        }
        var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(store);
        var context = SSLContext.getInstance("TLS");
        context.init(null, trust.getTrustManagers(), null);
        return context;
    }

    @Override
    public void messageArrived(String topic, MqttMessage message) {
        // Paho acknowledges the message when this method returns.
        System.out.println("received " + new String(message.getPayload(), UTF_8));
    }

    @Override
    public void disconnected(MqttDisconnectResponse response) {
        if (response.getException() == null) endCode = response.getReturnCode();
        ended.countDown();
    }

    @Override public void connectComplete(boolean reconnect, String address) {}
    @Override public void deliveryComplete(IMqttToken token) {}
    @Override public void mqttErrorOccurred(MqttException error) {}
    @Override public void authPacketArrived(int code, MqttProperties properties) {}
}
