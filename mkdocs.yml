site_name: pyredis-cluster
site_dir: build/site
theme:
  name: material
  font: false
exclude_docs: |
  __pycache__/
  directives.toml
validation:
  anchors: warn
  omitted_files: warn
hooks:
  - scripts/docs_hooks.py
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [build/typing]
          options:
            show_root_heading: true
            show_source: false
            docstring_options:
              warnings: false
markdown_extensions:
  - attr_list
  - mkdocs-click
  - pymdownx.superfences
nav:
  - index.md
  - Tutorials:
      - guides/embedded.md
      - guides/semantic-search.md
      - guides/modules.md
      - guides/cluster-wide-modules.md
  - How-to guides:
      - Build an application:
          - guides/client.md
          - guides/recipes.md
          - guides/gateway.md
          - guides/notifications.md
      - Store and query data:
          - guides/json.md
          - guides/search.md
          - guides/aggregation.md
          - guides/vector-sets.md
          - guides/time-series.md
          - guides/probabilistic.md
      - Test:
          - guides/testing.md
          - guides/fault-sweep.md
          - guides/migrating-tests.md
          - guides/verify.md
      - Run a cluster:
          - guides/operating.md
          - guides/deployment.md
          - guides/apply.md
          - guides/importing.md
          - guides/monitoring.md
          - guides/dashboard.md
          - guides/sentinel.md
  - Runbooks:
      - guides/troubleshooting.md
      - runbooks/shard-down.md
      - runbooks/majority-lost.md
      - runbooks/disk.md
      - runbooks/writes-rejected.md
      - runbooks/lost-password.md
      - runbooks/deleted-data.md
  - Explanations:
      - guides/topologies.md
      - guides/consistency.md
      - guides/async-mode.md
      - guides/recovery.md
      - guides/catalog.md
      - guides/memory.md
      - guides/security.md
  - Reference:
      - reference/api.md
      - reference/cli.md
      - reference/command-line-details.md
      - reference/directives.md
      - reference/commands.md
      - reference/compatibility.md
      - reference/time-series.md
      - reference/consistency-details.md
      - reference/recovery-details.md
      - reference/stored-formats.md
      - reference/platforms.md
      - reference/benchmarks.md
      - reference/endurance.md
      - reference/failure-detection.md
      - reference/suites.md
      - CHANGELOG.md
  - Internals:
      - ARCHITECTURE.md
      - internals/glossary.md
      - internals/node.md
      - internals/protocol.md
      - internals/catalog.md
      - internals/simulation.md
      - CONTRIBUTING.md
