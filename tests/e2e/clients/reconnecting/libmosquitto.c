/* A subscriber with libmosquitto. tests/cluster/reconnects/fleet.rs describes its arguments and its output. */

#include <mosquitto.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static void on_connect(struct mosquitto *client, void *unused, int code) {
    if (code == 0) {
        puts("connected");
        mosquitto_subscribe(client, nullptr, "news", 0);
    }
}

static void on_message(struct mosquitto *client, void *unused, const struct mosquitto_message *message) {
    printf("got %.*s\n", message->payloadlen, (const char *)message->payload);
}

int main(int count, char **arguments) {
    const char *host = arguments[1], *port = arguments[2], *version = arguments[3], *ca = arguments[4];
    setvbuf(stdout, nullptr, _IOLBF, 0);
    mosquitto_lib_init();
    struct mosquitto *client = mosquitto_new(nullptr, true, nullptr);
    if (strcmp(version, "5.0") == 0) mosquitto_int_option(client, MOSQ_OPT_PROTOCOL_VERSION, MQTT_PROTOCOL_V5);
    if (*ca) mosquitto_tls_set(client, ca, nullptr, nullptr, nullptr, nullptr);
    mosquitto_username_pw_set(client, "client", "secret");
    mosquitto_connect_callback_set(client, on_connect);
    mosquitto_message_callback_set(client, on_message);
    int result = mosquitto_connect(client, host, atoi(port), 60);
    if (result == MOSQ_ERR_SUCCESS) result = mosquitto_loop_forever(client, -1, 1);
    printf("gave up: %s\n", mosquitto_strerror(result));
    return 1;
}
