//! The versions and transports of each client, and why some combinations are missing.

use std::process::Command;

use bifrust_e2e::{Carrier, tools};

use crate::clients::client::Program;
use crate::clients::mosquitto::Mosquitto;
use crate::clients::rumqtt::Rumqttc;
use crate::clients::script::Script;

/// A version of MQTT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Version {
    V31,
    V311,
    V5,
}

impl Version {
    /// All versions.
    pub(crate) const ALL: [Self; 3] = [Self::V31, Self::V311, Self::V5];

    /// The usual name of the version.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::V31 => "3.1",
            Self::V311 => "3.1.1",
            Self::V5 => "5.0",
        }
    }
}

/// A client program or library.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Paho,
    MqttJs,
    Rumqttc,
    Gmqtt,
    Mosquitto,
}

impl Kind {
    /// All clients.
    pub(crate) const ALL: [Self; 5] = [
        Self::Paho,
        Self::MqttJs,
        Self::Rumqttc,
        Self::Gmqtt,
        Self::Mosquitto,
    ];

    /// The name of the client.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Paho => "Paho Python",
            Self::MqttJs => "MQTT.js",
            Self::Rumqttc => "rumqttc",
            Self::Gmqtt => "gmqtt",
            Self::Mosquitto => "mosquitto_pub/sub",
        }
    }

    /// Why the client lacks this transport and version; `None` if it has them.
    pub(crate) fn lacks(self, carrier: Carrier, version: Version) -> Option<&'static str> {
        let is_websocket = matches!(carrier, Carrier::Ws | Carrier::Wss);
        match self {
            Self::Gmqtt if is_websocket => Some("the library supports only TCP and TLS"),
            Self::Mosquitto if is_websocket => Some("version 2.0 does not support WebSocket"),
            Self::Gmqtt if version == Version::V31 => {
                Some("the library cannot send the protocol name `MQIsdp`")
            }
            Self::Rumqttc if version == Version::V31 => {
                Some("the library implements only MQTT 3.1.1 and 5.0")
            }
            Self::Rumqttc if matches!(carrier, Carrier::Tls | Carrier::Wss) => {
                Some("the tests build it without TLS, whose dependencies have security advisories")
            }
            _ => None,
        }
    }

    /// Its transports and versions.
    pub(crate) fn cells(self) -> Vec<Cell> {
        let all = Version::ALL.into_iter().flat_map(|version| {
            Carrier::ALL
                .into_iter()
                .map(move |carrier| (carrier, version))
        });
        all.filter(|(carrier, version)| self.lacks(*carrier, *version).is_none())
            .map(|(carrier, version)| Cell {
                kind: self,
                carrier,
                version,
            })
            .collect()
    }

    /// Starts the client.
    pub(crate) fn start(self) -> Box<dyn Program> {
        match self {
            Self::Paho => python("paho"),
            Self::Gmqtt => python("gmqtt"), // its MQTT version applies to the whole process
            Self::MqttJs => Box::new(Script::start(&mut tools::node("mqttjs"))),
            Self::Rumqttc => Box::new(Rumqttc),
            Self::Mosquitto => {
                tools::require_programs(&["mosquitto_pub", "mosquitto_sub"]);
                Box::new(Mosquitto)
            }
        }
    }
}

/// A client with a transport and a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Cell {
    pub(crate) kind: Kind,
    pub(crate) carrier: Carrier,
    pub(crate) version: Version,
}

impl Cell {
    /// The name of the cell.
    pub(crate) fn name(self) -> String {
        let carrier = self.carrier.name().to_uppercase();
        format!("{} {carrier} {}", self.kind.name(), self.version.name())
    }
}

fn python(client: &str) -> Box<dyn Program> {
    let driver = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python/driver.py");
    let mut command = Command::new(tools::python("python"));
    Box::new(Script::start(command.args(["-B", driver, client])))
}
