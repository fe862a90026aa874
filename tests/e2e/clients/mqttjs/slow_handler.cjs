// A subscriber of "jobs" with a clean session, which needs 100 ms for each message. When it has handled the last message, or
// has lost its connection, it prints "handled COUNT".
//
//     slow_handler.cjs HOST PORT PROTOCOL_LEVEL COUNT

const { connect } = require("mqtt");

const [host, port, level, count] = process.argv.slice(2);
const client = connect(`mqtt://${host}:${port}`, { protocolVersion: Number(level), keepalive: 10 });
let handled = 0;
client.handleMessage = (_, done) => {
  setTimeout(done, 100);
  handled += 1;
  console.log(handled === Number(count) ? `handled ${handled}` : "working");
};
client.on("connect", () => client.subscribe("jobs", { qos: 1 }, () => console.log("subscribed")));
client.on("error", (error) => console.log(`handled ${handled}: ${error.message}`));
