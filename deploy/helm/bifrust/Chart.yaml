apiVersion: v2
name: bifrust
description: A multi-tenant, clustered MQTT broker
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.25.0-0"
keywords: [mqtt, broker]
