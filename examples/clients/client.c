// A device that sends readings, receives commands, and reconnects. docs/getting-started/clients.md explains it.

#include <math.h>
#include <mosquitto.h>
#include <mqtt_protocol.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <time.h>

// What outlives a connection.
static long reading = 1; // the oldest reading that the broker has not acknowledged
static bool subscribed = false;
static char readings_topic[256], commands_topic[256];

struct connection {
    const char *address;
    int ended; // the reason code, or -1 while the connection lasts
    double send_at;
};

static const char *setting(const char *name) {
    const char *value = getenv(name);
    if (value && *value) return value;
    fprintf(stderr, "%s is not set\n", name);
    exit(1);
}

static void require(int result) {
    if (result == MOSQ_ERR_SUCCESS) return;
    fprintf(stderr, "cannot set up the client: %s\n", mosquitto_strerror(result));
    exit(1);
}

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

// The first reason counts: after a refused CONNECT, libmosquitto also reports a lost connection.
static void end(struct connection *connection, int code) {
    if (connection->ended < 0) connection->ended = code;
}

static void on_connect(struct mosquitto *client, void *data, int code, int flags, const mosquitto_property *props) {
    struct connection *connection = data;
    if (code != 0) {
        end(connection, code);
        return;
    }
    bool resumed = flags & 1;
    printf("connected to %s, %s session\n", connection->address, resumed ? "resumed" : "new");
    if (!resumed) subscribed = false;
    if (!subscribed && mosquitto_subscribe(client, nullptr, commands_topic, 1)) end(connection, 0x80);
    connection->send_at = 0;
}

static void on_subscribe(struct mosquitto *client, void *data, int id, int count, const int *codes) {
    if (codes[0] >= 0x80) {
        end(data, codes[0]);
        return;
    }
    subscribed = true;
    puts("subscribed");
}

static void on_publish(struct mosquitto *client, void *data, int id, int code, const mosquitto_property *props) {
    struct connection *connection = data;
    if (code >= 0x80) {
        end(connection, code);
        return;
    }
    printf("acknowledged %ld\n", reading++);
    connection->send_at = now() + 1;
}

static void on_message(struct mosquitto *client, void *data, const struct mosquitto_message *message) {
    // libmosquitto 2.0.11 has queued the acknowledgement already, so a crash here can lose the command.
    printf("received %.*s\n", message->payloadlen, message->payload ? (const char *)message->payload : "");
}

static void on_disconnect(struct mosquitto *client, void *data, int code) {
    // Codes below 0x80 are libmosquitto's own.
    end(data, code >= 0x80 ? code : 0x80);
}

// Serves one connection until it ends, and returns the reason code.
static int serve(const char *address) {
    char host[256];
    int port;
    if (sscanf(address, "%255[^:]:%d", host, &port) != 2) require(MOSQ_ERR_INVAL);
    struct connection connection = {.address = address, .ended = -1, .send_at = INFINITY};
    struct mosquitto *client = mosquitto_new(setting("MQTT_CLIENT_ID"), /* clean start */ false, &connection);
    if (!client) require(MOSQ_ERR_ERRNO);
    require(mosquitto_int_option(client, MOSQ_OPT_PROTOCOL_VERSION, MQTT_PROTOCOL_V5));
    require(mosquitto_username_pw_set(client, setting("MQTT_USER"), setting("MQTT_PASSWORD")));
    require(mosquitto_tls_set(client, setting("MQTT_CA_FILE"), nullptr, nullptr, nullptr, nullptr));
    mosquitto_connect_v5_callback_set(client, on_connect);
    mosquitto_subscribe_callback_set(client, on_subscribe);
    mosquitto_publish_v5_callback_set(client, on_publish);
    mosquitto_message_callback_set(client, on_message);
    mosquitto_disconnect_callback_set(client, on_disconnect);
    mosquitto_property *properties = nullptr;
    require(mosquitto_property_add_int32(&properties, MQTT_PROP_SESSION_EXPIRY_INTERVAL, 24 * 3600));

    int result = mosquitto_connect_bind_v5(client, host, port, /* keep alive */ 30, nullptr, properties);
    while (result == MOSQ_ERR_SUCCESS && connection.ended < 0) {
        if (now() < connection.send_at) {
            result = mosquitto_loop(client, 100, 1);
            continue;
        }
        char payload[32];
        int length = snprintf(payload, sizeof payload, "%ld", reading);
        connection.send_at = INFINITY;
        printf("sending %ld\n", reading);
        result = mosquitto_publish(client, nullptr, readings_topic, length, payload, 1, false);
    }
    if (result != MOSQ_ERR_SUCCESS) printf("%s: %s\n", address, mosquitto_strerror(result));
    end(&connection, 0x80);
    mosquitto_property_free_all(&properties);
    mosquitto_destroy(client);
    return connection.ended;
}

int main(void) {
    setvbuf(stdout, nullptr, _IOLBF, 0);
    require(mosquitto_lib_init());
    snprintf(readings_topic, sizeof readings_topic, "devices/%s/readings", setting("MQTT_CLIENT_ID"));
    snprintf(commands_topic, sizeof commands_topic, "devices/%s/commands", setting("MQTT_CLIENT_ID"));
    // Devices that start together would get the same seed from the clock, and then wait equally long.
    long seed;
    if (getentropy(&seed, sizeof seed) != 0) require(MOSQ_ERR_ERRNO);
    srand48(seed);

    char *addresses[16];
    int count = 0;
    for (char *one = strtok(strdup(setting("MQTT_BROKERS")), ","); one && count < 16; one = strtok(nullptr, ","))
        addresses[count++] = one;
    if (count == 0) require(MOSQ_ERR_INVAL);

    int longest_wait = 1;
    for (int next = lrand48() % count;; next = (next + 1) % count) {
        double began = now();
        int code = serve(addresses[next]);
        // Another attempt cannot help: bad client id, bad password, not authorized, banned, session taken over.
        if (code == 0x85 || code == 0x86 || code == 0x87 || code == 0x8A || code == 0x8E) {
            printf("giving up after 0x%02X\n", code);
            return 2;
        }
        if (now() - began > 60) longest_wait = 1;
        double wait = drand48() * longest_wait;
        printf("next attempt in %.1f s after 0x%02X\n", wait, code);
        nanosleep(&(struct timespec){.tv_sec = wait, .tv_nsec = (wait - (long)wait) * 1e9}, nullptr);
        longest_wait = longest_wait < 15 ? 2 * longest_wait : 30;
    }
}
