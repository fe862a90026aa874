//! `bifrust sub`.

mod print;

use std::collections::HashSet;
use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::ensure;
use bifrust_mqtt_codec::{
    Ack, Packet, PacketId, Publish, Qos, RetainHandling, Suback, Subscribe, Subscription,
    SubscriptionOptions, UserProperties,
};
use clap::Args;

use self::print::Printer;
use crate::client::{Again, Client, Input, Lost, Target, parse_qos, reason};
use crate::{exit, signals};

/// Subscribe and print the received messages
///
/// The command reconnects after a lost connection, with the same subscriptions. It ends if the
/// first connection fails, if the broker refuses the client, and if another client takes its id,
/// which brokers report in MQTT 5 only.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  bifrust sub -t 'sensors/#' -v              topic and payload of each message
  bifrust sub -t a -t b -q 1 --json          a JSON object per message
  bifrust sub -t status -C 1 -W 5            one message, or exit code 27 after 5 seconds
  bifrust sub -i me -c -q 1 -t 'jobs/#'      a session that outlives the connection")]
pub(crate) struct Arguments {
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
    #[command(flatten)]
    target: Target,
    /// Topic filter; may be given more than once
    #[arg(
        short,
        long = "topic",
        value_name = "FILTER",
        required_unless_present = "url"
    )]
    topics: Vec<String>,
    /// Maximum QoS of received messages [default: 0; 1 for a shared subscription]
    #[arg(short, long, value_parser = parse_qos)]
    qos: Option<Qos>,
    /// End after this many messages
    #[arg(short = 'C', long, value_name = "COUNT")]
    count: Option<u64>,
    /// End after this many seconds, with exit code 27
    #[arg(short = 'W', long, value_name = "SECONDS")]
    timeout: Option<u32>,
    /// Print the topic before the payload
    #[arg(short, long)]
    verbose: bool,
    /// No line end after the payload
    #[arg(short = 'N', long)]
    no_eol: bool,
    /// A JSON object per message
    #[arg(long, conflicts_with_all = ["verbose", "no_eol"])]
    json: bool,
    /// Leave out retained messages
    #[arg(short = 'R', long)]
    no_retained: bool,
    /// End at the first message that is not a retained one
    #[arg(long, conflicts_with = "no_retained")]
    retained_only: bool,
    /// Leave out messages that this client published, MQTT 5
    #[arg(long)]
    no_local: bool,
    /// Keep the RETAIN flag as published, MQTT 5
    #[arg(long)]
    retain_as_published: bool,
    /// Retained messages: 0 at each subscribe, 1 if it is new, 2 never, MQTT 5
    #[arg(
        long,
        value_name = "HOW",
        default_value_t = 0,
        value_parser = clap::value_parser!(u8).range(0..=2)
    )]
    retain_handling: u8,
    /// Subscription identifier, MQTT 5
    #[arg(long, value_name = "ID")]
    subscription_id: Option<u32>,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let deadline = arguments
        .timeout
        .map(|seconds| Instant::now() + Duration::from_secs(seconds.into()));
    arguments.target.check_version(&[
        ("--no-local", arguments.no_local),
        ("--retain-as-published", arguments.retain_as_published),
        ("--retain-handling", arguments.retain_handling > 0),
        ("--subscription-id", arguments.subscription_id.is_some()),
    ])?;
    let filters = filters(arguments)?;
    let client = Client::connect(&arguments.target, deadline)?;
    signals::of_client(client.sender(), Input::Interrupted)?;
    let mut subscriber = Subscriber {
        client,
        arguments,
        filters,
        printer: Printer::new(arguments.verbose, !arguments.no_eol, arguments.json)
            .on_terminal(std::io::stdout().is_terminal()),
        half_taken: HashSet::new(),
        printed: 0,
        is_refused: false,
    };
    let ended = subscriber.run(deadline);
    if ended.is_ok() || subscriber.is_refused {
        // No further message is expected, so a lost connection does not matter.
        let _ = subscriber.client.disconnect();
    }
    ended
}

/// The filters given by -t and in the URL.
fn filters(arguments: &Arguments) -> anyhow::Result<Vec<String>> {
    let of_url = arguments.target.endpoint.named()?.topic;
    let filters: Vec<_> = arguments.topics.iter().cloned().chain(of_url).collect();
    if filters.is_empty() {
        Target::missing_topic();
    }
    Ok(filters)
}

fn subscribe(arguments: &Arguments, filters: &[String], packet_id: PacketId) -> Subscribe {
    let options = SubscriptionOptions {
        qos: Qos::AtMostOnce,
        no_local: arguments.no_local,
        retain_as_published: arguments.retain_as_published,
        retain_handling: match arguments.retain_handling {
            0 => RetainHandling::SendAtSubscribe,
            1 => RetainHandling::SendIfNew,
            _ => RetainHandling::DoNotSend,
        },
    };
    let subscription = |filter: &String| {
        // With QoS 0, a look at one message would also take the next ones away from the group.
        let is_shared = filter.starts_with("$share/") || filter.starts_with("$oshare/");
        let qos = arguments.qos.unwrap_or(if is_shared {
            Qos::AtLeastOnce
        } else {
            options.qos
        });
        Subscription {
            filter: filter.as_str().into(),
            options: SubscriptionOptions { qos, ..options },
        }
    };
    Subscribe {
        packet_id,
        subscriptions: filters.iter().map(subscription).collect(),
        subscription_id: arguments.subscription_id,
        user_properties: UserProperties::new(),
    }
}

struct Subscriber<'a> {
    client: Client,
    arguments: &'a Arguments,
    filters: Vec<String>,
    printer: Printer,
    /// QoS 2 messages that were printed and not yet released by PUBREL.
    half_taken: HashSet<PacketId>,
    printed: u64,
    /// Whether the broker has granted no subscription.
    is_refused: bool,
}

impl Subscriber<'_> {
    /// Receives messages, and reconnects when necessary.
    fn run(&mut self, deadline: Option<Instant>) -> anyhow::Result<ExitCode> {
        loop {
            let lost = match self.receive(deadline) {
                Err(error) if error.is::<Lost>() => error,
                ended => return ended,
            };
            eprintln!("warning: {lost}; connecting again");
            match self.client.connect_again(deadline)? {
                Again::Connected => {}
                Again::Interrupted => return Ok(ExitCode::SUCCESS),
                Again::TimeIsUp => return Ok(ExitCode::from(exit::TIMED_OUT)),
            }
            if !self.client.has_session() {
                self.half_taken.clear();
            }
        }
    }

    /// Subscribes and receives until the connection ends or the command is complete.
    fn receive(&mut self, deadline: Option<Instant>) -> anyhow::Result<ExitCode> {
        let request = self.client.next_id();
        let subscribe = subscribe(self.arguments, &self.filters, request);
        self.client.answer(&Packet::Subscribe(subscribe))?;
        loop {
            let Some(input) = self.client.next(deadline)? else {
                return Ok(ExitCode::from(exit::TIMED_OUT));
            };
            let packet = match input {
                Input::Packet(packet) => packet,
                Input::Interrupted => return Ok(ExitCode::SUCCESS),
                _ => continue,
            };
            match packet {
                Packet::Publish(publish) => {
                    let is_end = self.arguments.retained_only && !publish.retain;
                    if is_end || self.publish(&publish)? {
                        return Ok(ExitCode::SUCCESS);
                    }
                }
                Packet::Pubrel(release) => {
                    self.half_taken.remove(&release.packet_id);
                    self.client
                        .answer(&Packet::Pubcomp(Ack::success(release.packet_id)))?;
                }
                Packet::Suback(suback) if suback.packet_id == request => {
                    self.check(&suback)?;
                }
                other => ensure!(
                    matches!(other, Packet::Pingresp),
                    "the broker sent an unexpected {}",
                    other.packet_type()
                ),
            }
        }
    }

    fn check(&mut self, suback: &Suback) -> anyhow::Result<()> {
        let mut granted = 0;
        for (filter, code) in self.filters.iter().zip(&suback.reasons) {
            if code.is_error() {
                eprintln!("error: {filter}: {}", reason(code.0, code.name(), None));
            } else {
                granted += 1;
            }
        }
        self.is_refused = granted == 0;
        ensure!(granted > 0, "the broker granted no subscription");
        Ok(())
    }

    /// Prints a message before acknowledging it, so that every acknowledged message was printed.
    /// Returns true if it was the last one requested.
    fn publish(&mut self, publish: &Publish) -> anyhow::Result<bool> {
        let is_repeated = publish
            .packet_id
            .is_some_and(|id| publish.qos == Qos::ExactlyOnce && !self.half_taken.insert(id));
        let is_wanted = !(self.arguments.no_retained && publish.retain);
        if is_wanted && !is_repeated {
            let mut out = std::io::stdout().lock();
            self.printer.print(publish, &mut out)?;
            out.flush()?;
            self.printed += 1;
        }
        if let Some(id) = publish.packet_id {
            let ack = Ack::success(id);
            self.client.answer(&match publish.qos {
                Qos::ExactlyOnce => Packet::Pubrec(ack),
                _ => Packet::Puback(ack),
            })?;
        }
        Ok(self
            .arguments
            .count
            .is_some_and(|count| self.printed >= count))
    }
}
