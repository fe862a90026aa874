# `cargo xtask site` builds this. pages.py chooses the files; paths in `nav` start at the root of the repository.
site_name: BifRust
docs_dir: ../../docs
site_dir: ../../target/site
hooks: [pages.py]
strict: true
# Links name files, so that the pages also work without a web server. Only the search needs one.
use_directory_urls: false
validation:
  links: {absolute_links: warn, anchors: warn, unrecognized_links: warn}

theme:
  name: material
  font: false # fonts would come from another server
  features: [content.code.copy, navigation.sections]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      # The anchors that repository hosts give to headings.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

# Pages in docs/ that are not listed here appear under "More".
nav:
  - README.md
  - Run:
      - docs/install.md
      - docs/containers.md
      - docs/kubernetes.md
      - docs/cluster.md
      - docs/zones.md
      - docs/cluster-key.md
      - docs/transports.md
      - docs/monitoring.md
      - docs/backup.md
      - docs/upgrades.md
      - docs/troubleshooting.md
      - docs/checking-replicas.md
      - docs/fitness.md
      - docs/replace-node.md
      - docs/damaged-data.md
      - docs/lost-majority.md
      - SECURITY.md
  - Manage:
      - docs/cli.md
      - docs/api.md
      - docs/tenants.md
      - docs/users.md
      - docs/quotas.md
      - docs/metering.md
      - docs/managing-clients.md
      - docs/managing-messages.md
  - Integrate:
      - docs/plugins.md
      - docs/auth-chains.md
      - docs/auth-http.md
      - docs/auth-jwt.md
      - docs/auth-ldap.md
      - docs/event-sinks.md
      - docs/otlp.md
      - docs/consumers.md
      - docs/embedding.md
  - Move:
      - docs/from-mosquitto.md
      - docs/from-emqx.md
      - docs/from-bifromq.md
  - MQTT:
      - docs/guarantees.md
      - docs/sessions.md
      - docs/shared-subscriptions.md
      - docs/bridges.md
      - docs/time.md
      - docs/clients.md
      - docs/conformance.md
      - docs/bad-input.md
  - Reference:
      - docs/config.md
      - docs/api-operations.md
      - docs/metrics.md
      - docs/events.md
      - docs/benchmarks.md
      - CHANGELOG.md
  - Develop:
      - ARCHITECTURE.md
      - CONTRIBUTING.md
      - docs/testing.md
      - docs/replication.md
      - docs/protocol-cluster.md
      - docs/protocol-rpc.md
      - docs/protocol-channel.md
