site_name: pyredis-cluster
site_dir: build/site
theme:
  name: material
  font: false
exclude_docs: |
  __pycache__/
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
  - Guides:
      - topologies.md
      - testing.md
      - migrating-tests.md
      - client.md
      - recipes.md
      - notifications.md
      - json.md
      - probabilistic.md
      - search.md
      - aggregation.md
      - semantic-search.md
      - vector-sets.md
      - time-series.md
      - modules.md
      - cluster-wide-modules.md
      - gateway.md
      - sentinel.md
      - importing.md
      - operating.md
      - dashboard.md
      - consistency.md
      - recovery.md
      - memory.md
      - security.md
      - verify.md
  - troubleshooting.md
  - Reference:
      - reference/api.md
      - reference/cli.md
      - command-line-details.md
      - reference/directives.md
      - reference/commands.md
      - compatibility.md
      - platforms.md
      - CHANGELOG.md
  - Measurements:
      - benchmarks.md
      - failure-detection.md
      - suites.md
  - Development:
      - ARCHITECTURE.md
      - internals.md
      - protocol.md
      - CONTRIBUTING.md
