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
  - All pages: docs/README.md
  - Getting started:
      - docs/getting-started/tutorial.md
      - docs/getting-started/concepts.md
      - docs/getting-started/install.md
      - docs/getting-started/containers.md
      - docs/getting-started/init.md
      - docs/getting-started/clients.md
      - docs/getting-started/home-assistant.md
      - docs/getting-started/from-mosquitto.md
      - docs/getting-started/from-emqx.md
      - docs/getting-started/from-bifromq.md
      - docs/getting-started/from-cloud.md
  - Operating:
      - docs/operating/sizing.md
      - docs/operating/scaling.md
      - docs/operating/cluster.md
      - docs/operating/load-balancer.md
      - docs/operating/kubernetes.md
      - docs/operating/sub-clusters.md
      - docs/operating/zones.md
      - docs/operating/transports.md
      - docs/operating/certificates.md
      - docs/operating/outgoing.md
      - docs/operating/health.md
      - docs/operating/console.md
      - docs/operating/monitoring.md
      - docs/operating/audit-log.md
      - docs/operating/cli.md
      - docs/operating/managing-messages.md
      - docs/operating/backup.md
      - docs/operating/scheduled-backups.md
      - docs/operating/upgrades.md
      - docs/operating/troubleshooting.md
      - docs/operating/fitness.md
      - docs/operating/time.md
      - docs/operating/checking-replicas.md
      - docs/operating/replace-node.md
      - docs/operating/damaged-data.md
      - docs/operating/lost-majority.md
  - Tenants and security:
      - docs/tenants-and-security/users.md
      - docs/tenants-and-security/topic-rules.md
      - docs/tenants-and-security/auth-certificates.md
      - docs/tenants-and-security/auth-http.md
      - docs/tenants-and-security/auth-jwt.md
      - docs/tenants-and-security/auth-ldap.md
      - docs/tenants-and-security/auth-chains.md
      - docs/tenants-and-security/tenants.md
      - docs/tenants-and-security/plans.md
      - docs/tenants-and-security/quotas.md
      - docs/tenants-and-security/metering.md
      - docs/tenants-and-security/provider.md
      - docs/tenants-and-security/objects.md
      - docs/tenants-and-security/authorities.md
      - docs/tenants-and-security/console-logins.md
      - docs/tenants-and-security/single-sign-on.md
      - SECURITY.md
      - docs/tenants-and-security/cluster-key.md
  - Integrating:
      - docs/integrating/sessions.md
      - docs/integrating/client-libraries.md
      - docs/integrating/shared-subscriptions.md
      - docs/integrating/declared-groups.md
      - docs/integrating/group-failures.md
      - docs/integrating/group-rewind.md
      - docs/integrating/origin.md
      - docs/integrating/connect.md
      - docs/integrating/connect-postgresql.md
      - docs/integrating/connect-kafka.md
      - docs/integrating/connect-http.md
      - docs/integrating/bridges.md
      - docs/integrating/dead-letters.md
      - docs/integrating/event-sinks.md
      - docs/integrating/otlp.md
      - docs/integrating/api.md
      - docs/integrating/embedding.md
      - docs/integrating/plugins.md
  - Reference:
      - docs/reference/guarantees.md
      - docs/reference/limits.md
      - docs/reference/config.md
      - docs/reference/api-operations.md
      - docs/reference/metrics.md
      - docs/reference/events.md
      - docs/reference/benchmarks.md
      - tests/reports/clients.md
      - tests/reports/conformance.md
      - tests/reports/bad-input.md
      - CHANGELOG.md
  - Internals:
      - ARCHITECTURE.md
      - docs/internals/replication.md
      - CONTRIBUTING.md
      - docs/internals/testing.md
      - docs/internals/long-runs.md
      - Design:
          - docs/internals/design/connections.md
          - docs/internals/design/delivery.md
          - docs/internals/design/groups.md
          - docs/internals/design/storage.md
          - docs/internals/design/fjall.md
          - docs/internals/design/cluster.md
          - docs/internals/design/rollbacks.md
          - docs/internals/design/edge-cases.md
          - docs/internals/design/tenants.md
          - docs/internals/design/management.md
          - docs/internals/design/connect.md
          - docs/internals/design/packaging.md
      - docs/internals/protocol-cluster.md
      - docs/internals/protocol-rpc.md
      - docs/internals/protocol-channel.md
